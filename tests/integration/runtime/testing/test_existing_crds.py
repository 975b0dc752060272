"""`running_operator` with the CRDs of another project."""

import json
from pathlib import Path

import pytest
import yaml
from tests.support.notes import NOTE, NoteSpec, NoteStatus, StartOperator, create_note, wait_for_ready

from captf_runtime import Client, Operator
from captf_runtime.client import Invalid
from captf_runtime.objects import Object
from captf_runtime.resources import Resource
from captf_runtime.testing.crd_files import read_crds

OLD_NOTE = Resource("example.com", "v1alpha1", "Note", "notes", spec=NoteSpec, status=NoteStatus)
OTHER = Resource("example.com", "v1", "Other", "others", spec=NoteSpec)


def with_short_text(crd: Object) -> Object:
    for version in crd["spec"]["versions"]:
        version["schema"]["openAPIV3Schema"]["properties"]["spec"]["properties"]["text"]["maxLength"] = 3
    return crd


@pytest.mark.api_server(controllers=False)
def test_crds_in_a_folder_replace_the_generated_ones(
    client: Client, start_operator: StartOperator, tmp_path: Path
) -> None:
    notes = with_short_text(NOTE.crd())
    notes["spec"]["conversion"] = {"strategy": "None"}
    (tmp_path / "install.yaml").write_text(yaml.safe_dump_all([None, {"kind": "Deployment"}, notes]))
    (tmp_path / "other.json").write_text(json.dumps(OTHER.crd()))
    (tmp_path / "README.md").write_text("not: valid: YAML")
    operator = Operator("notes")
    operator.reconcile(NOTE, reads=[OTHER])(lambda note, run: None)
    start_operator(operator, crds=[tmp_path])
    create_note(client, "a", "abc")
    wait_for_ready(client, "a")
    with pytest.raises(Invalid, match="Too long"):
        create_note(client, "b", "abcd")


@pytest.mark.api_server(controllers=False)
def test_existing_crd_gets_the_conversion_webhook_of_the_operator(
    client: Client, start_operator: StartOperator
) -> None:
    operator = Operator("notes")
    operator.reconcile(NOTE)(lambda note, run: None)
    operator.convert(OLD_NOTE, NOTE)(lambda note: NoteSpec(note.spec.text.upper()))
    operator.convert(NOTE, OLD_NOTE)(lambda note: NoteSpec(note.spec.text.lower()))
    crd = with_short_text(NOTE.crd(OLD_NOTE))
    start_operator(operator, crds=[crd])
    assert "conversion" not in crd["spec"]
    create_note(client, "a", "ABC")
    assert OLD_NOTE.get(client, "a", "default").spec.text == "abc"
    with pytest.raises(Invalid, match="Too long"):
        create_note(client, "b", "abcd")


def test_dates_and_equals_signs_are_strings(tmp_path: Path) -> None:
    (tmp_path / "crd.yaml").write_text("kind: CustomResourceDefinition\nenum: [=, 2024-01-02]")
    assert read_crds([tmp_path / "crd.yaml"])[0]["enum"] == ["=", "2024-01-02"]


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (None, "cannot read"),
        ("a: b: c", "is not valid YAML"),
        ("kind: Pod", "contains no object of the kind"),
    ],
)
def test_file_without_a_crd_is_rejected(text: str | None, message: str, tmp_path: Path) -> None:
    if text:
        (tmp_path / "crd.yaml").write_text(text)
    with pytest.raises(ValueError, match=message):
        read_crds([tmp_path / "crd.yaml"])


def test_single_path_is_rejected() -> None:
    with pytest.raises(TypeError, match="must be a list"):
        read_crds("config/crd")
