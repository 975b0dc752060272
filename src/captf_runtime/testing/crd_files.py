"""Read CRDs from the files in which another project ships them."""

from __future__ import annotations

from collections.abc import Iterable
from copy import deepcopy
from os import PathLike
from pathlib import Path

import yaml

from captf_runtime.kubectl_yaml import read_documents
from captf_runtime.objects import CUSTOM_RESOURCE_DEFINITION, Object

_SUFFIXES = (".json", ".yaml", ".yml")


def read_crds(sources: Iterable[str | PathLike[str] | Object]) -> list[Object]:
    """Return copies of the CRDs in files, folders and dicts. Objects of other kinds and subfolders are ignored.

    Raises:
        TypeError: `sources` is a single source.
        ValueError: A source is unreadable or contains no CRD.
    """
    if isinstance(sources, (str, PathLike, dict)):
        raise TypeError('crds: must be a list, as in ["config/crd/bases"]')
    crds = []
    for index, source in enumerate(sources):
        documents = [deepcopy(source)] if isinstance(source, dict) else _read_files(Path(source))
        found = [
            each
            for each in documents
            if isinstance(each, dict) and each.get("kind") == CUSTOM_RESOURCE_DEFINITION.kind
        ]
        if not found:
            subject = f"entry {index}" if isinstance(source, dict) else source
            raise ValueError(f"crds: {subject} contains no object of the kind CustomResourceDefinition")
        crds += found
    return crds


def _read_files(path: Path) -> list[object]:
    files = sorted(each for each in path.iterdir() if each.suffix in _SUFFIXES) if path.is_dir() else [path]
    documents: list[object] = []
    for file in files:
        try:
            documents += read_documents(file.read_bytes())
        except OSError as error:
            raise ValueError(f"crds: cannot read {file}: {error.strerror}") from None
        except yaml.YAMLError as error:
            raise ValueError(f"crds: {file} is not valid YAML: {error}") from None
    return documents
