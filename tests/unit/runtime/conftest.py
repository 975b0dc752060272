import io
import json
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from captf_runtime import log


@pytest.fixture
def logs() -> Iterator[Callable[[], list[dict[str, Any]]]]:
    level = log.get_level()
    stream = io.StringIO()
    log.configure("info", "json", stream)
    yield lambda: [json.loads(line) for line in stream.getvalue().splitlines()]
    log.configure(level, "text", None)
