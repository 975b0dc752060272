from __future__ import annotations

import gzip
from pathlib import Path

import pytest
from tests.support.fake_runtime import FakeImage

from captf_controllers.runner.errors import PrepareError
from captf_controllers.runner.operations.restore import managed_count
from captf_controllers.runner.state.restoration import MAX_STORED_VALUES, assemble, read_chunks
from captf_controllers.state.parsing import MAX_STATE_BYTES

STATE = b'{"version": 4, "serial": 7}'


def test_chunks_are_joined_in_numeric_order_and_trailing_data_is_ignored(tmp_path: Path) -> None:
    image, data = FakeImage(tmp_path), gzip.compress(STATE) + gzip.compress(b"ignored") + b"junk"
    image.backup(*(data[start : start + 3] for start in range(0, 93, 3)))
    assert assemble(read_chunks(image.config, 31)) == STATE
    for count, expected in ((0, "restore_chunks"), (33, "restore_chunks"), (32, "chunk 31")):
        with pytest.raises(PrepareError, match=expected):
            read_chunks(image.config, count)


def test_damaged_backup_is_rejected_without_quoting_it() -> None:
    for data in (gzip.compress(STATE)[:-9], b"s3cret, not compressed", gzip.compress(b"s3cret"), b""):
        with pytest.raises(PrepareError) as caught:
            assemble([data])
        assert "s3cret" not in str(caught.value)


def test_size_is_bounded_after_decompression() -> None:
    exact = b'"' + b"a" * MAX_STATE_BYTES + b'"'  # captf state rm backs up a state of this size.
    assert assemble([gzip.compress(exact, 1)]) == exact
    with pytest.raises(PrepareError, match="more than"):
        assemble([gzip.compress(exact + b" ", 1)], len(exact))
    with pytest.raises(PrepareError, match="values"):
        assemble([gzip.compress(b"," * (MAX_STORED_VALUES + 1), 1)])


@pytest.mark.parametrize(
    ("address", "managed"),
    [
        ("aws_instance.web", 1),
        ("data.aws_ami.base", 0),
        ("module.role.aws_instance.web[0]", 1),
        ("module.role.data.aws_ami.base", 0),
        ("module.a.module.b.data.x.y", 0),
        ('module.a["x.data.y"].aws_instance.z', 1),
        ('module.a["]."].data.x.y', 0),
        ('module.a["q\\".data."].module.b[3].data.x.y', 0),
        ('module.a["q\\".data."].module.b[3].x.y["data.z"]', 1),
        ("module.data.x.y", 1),
        ("module.data.data.x.y", 0),
        ("database.main", 1),
        ("a.b\n\nmodule.m.c.d\ndata.e.f", 2),
        ("   ", 0),
    ],
)
def test_data_sources_are_not_counted_as_managed(address: str, managed: int) -> None:
    assert managed_count(address + "\n") == managed
