"""Install the newest Python that CAPTF is tested on into a folder, from conda-forge."""

import sys
from pathlib import Path

from hack import conda

if __name__ == "__main__":
    conda.create_environment(["python 3.15.* *_cp315"], Path(sys.argv[1]).absolute())
