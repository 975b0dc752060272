"""The former name of `hack.manifests.crds`, which the CRDs and the test support of earlier releases use."""

import sys

from hack.manifests.crds import definitions, main

__all__ = ["definitions", "main"]

if __name__ == "__main__":
    sys.exit(main())
