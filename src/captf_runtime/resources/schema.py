"""Translate a Python type to the structural OpenAPI schema of a CRD. No I/O.

The translation starts from the JSON Schema that msgspec or pydantic generates. A type is rejected if a CRD cannot
express it. It is reported as lossy if its CRD admits values that the type cannot read.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any, Final

import msgspec
from msgspec import inspect

from captf_runtime.objects import Object
from captf_runtime.resources.encoding import unstructured
from captf_runtime.resources.formats import PATTERNS

RULES: Final = "x-kubernetes-validations"

_ORDER = ("description", "type", "format", "enum", "properties", "required", "items", "additionalProperties")
_IGNORED = ("title", "examples", "deprecated", "readOnly", "writeOnly", "$defs")
_UNSUPPORTED = {
    "prefixItems": "a tuple of fixed length: use a class, or tuple[X, ...]",
    "discriminator": "a union of classes: use one optional field for each",
    "patternProperties": "limits on the keys of a dict: use str keys and a rule",
}
#: A temporary keyword. Its value describes a restriction of the type that the CRD does not enforce.
_UNENFORCED: Final = "unenforced"
_DICT_KEYS: Final = "limits on the keys of a dict"
_LIMITS = {"minimum", "maximum", "exclusiveMinimum", "exclusiveMaximum", "multipleOf"}
_LIMITS |= {"pattern", "minLength", "maxLength"}
_FORMATS: Final[dict[type[inspect.Type], str]] = {
    inspect.DateType: "date",
    inspect.TimeType: "time",
    inspect.TimeDeltaType: "duration",
    inspect.UUIDType: "uuid",
    inspect.DecimalType: "decimal",
}
#: The format of each pydantic core schema type that needs one of `PATTERNS`.
_PYDANTIC_FORMATS: Final = {"date": "date", "time": "time", "timedelta": "duration", "uuid": "uuid"}
#: The formats of pydantic types such as `HttpUrl`, `EmailStr`, `IPv4Address` and `SecretStr`.
_PARSED_FORMAT: Final = re.compile(
    r".*(uri|email|-path)|ipv.*|password|regex|uuid\d|zoneinfo|fraction|base64.*"
)
#: A format on one of these core schema types comes from `json_schema_extra`, and pydantic does not enforce it.
_UNPARSED_TYPES: Final = ("str", "default", "nullable", "model-field")


def schema_of(type_: Any, path: str, warn: Callable[[str], object] = lambda _: None) -> Object:
    """Return the CRD schema of a type.

    Args:
        type_: A msgspec struct, a dataclass, a pydantic model, or any type that such a class may contain.
        path: The position of the type in the object, for error messages. For example `spec`.
        warn: Called with a message for each field whose schema admits values that its type cannot read.

    Raises:
        TypeError: The type is not supported. The message names the field.
    """
    definitions: Object = {}

    def pydantic_schema(model: Any) -> Object:
        if not hasattr(model, "model_json_schema"):
            raise NotImplementedError
        # Each model gets its own prefix, because two models may refer to different classes of the same name.
        prefix = f"{len(definitions)}."
        found: Object = model.model_json_schema(
            ref_template=f"#/$defs/{prefix}{{model}}", schema_generator=_pydantic_generator()
        )
        definitions.update({prefix + name: inner for name, inner in found.pop("$defs", {}).items()})
        return found

    if hasattr(type_, "model_json_schema"):
        root = pydantic_schema(type_)
    else:
        root = msgspec.json.schema(type_, schema_hook=pydantic_schema)
    schema = _structural(root, root.get("$defs", {}) | definitions, path)
    _restrict_to_readable(inspect.type_info(type_), schema)
    _report_unenforced(schema, path, warn)
    return schema


def _report_unenforced(schema: Object, path: str, warn: Callable[[str], object]) -> None:
    """Remove the temporary keyword at any depth, and report each use."""
    if restriction := schema.pop(_UNENFORCED, ""):
        warn(
            f"{path}: a CRD cannot enforce {restriction}, so the API server accepts values that the type cannot read. "
            "To reject them, use a plain type and a rule."
        )
        if schema.get("format") == "password":
            warn(
                f"{path}: pydantic writes a secret as asterisks. To write or convert it, add a field_serializer."
            )
    for name, inner in schema.get("properties", {}).items():
        _report_unenforced(inner, f"{path}.{name}", warn)
    for key in schema.keys() & {"items", "additionalProperties"}:
        _report_unenforced(schema[key], f"{path}[]", warn)


def _pydantic_generator() -> Any:
    """Return a pydantic schema generator that does for pydantic types what `_restrict_to_readable` does for msgspec."""
    from pydantic.json_schema import GenerateJsonSchema

    class Generator(GenerateJsonSchema):
        def generate_inner(self, schema: Any) -> Any:
            generated, type_ = super().generate_inner(schema), schema["type"]
            if type_ in _PYDANTIC_FORMATS:
                generated.setdefault("pattern", PATTERNS[_PYDANTIC_FORMATS[type_]])
            if type_ == "dict" and schema.get("keys_schema", {}).get("type", "any") not in ("any", "str"):
                generated["propertyNames"] = {}
            if type_ in ("datetime", "time") and (
                schema.get("now_op") or schema.get("tz_constraint") == "naive"
            ):
                generated[_UNENFORCED] = (
                    "a datetime that is restricted to the past, the future, or no time zone"
                )
            elif _PARSED_FORMAT.fullmatch(generated.get("format", "")) and type_ not in _UNPARSED_TYPES:
                generated[_UNENFORCED] = f"the pydantic format {generated['format']}"
            return generated

    return Generator


def _restrict_to_readable(info: inspect.Type, schema: Object) -> None:
    """Add the restrictions that msgspec enforces on reads but leaves out of its JSON Schema."""
    match info:
        case inspect.DateTimeType():
            schema["format"] = "date-time"
            if info.tz is False:
                schema[_UNENFORCED] = "this tz constraint"
        case inspect.TimeType(tz=True | False):
            schema[_UNENFORCED] = "this tz constraint"
        case inspect.Metadata():
            _restrict_to_readable(info.type, schema)
        case inspect.UnionType():
            for member in info.types:
                _restrict_to_readable(member, schema)
        case inspect.CollectionType():
            _restrict_to_readable(info.item_type, schema["items"])
        case inspect.DictType():
            key = info.key_type.type if isinstance(info.key_type, inspect.Metadata) else info.key_type
            if not isinstance(key, (inspect.StrType, inspect.AnyType)):
                schema[_UNENFORCED] = _DICT_KEYS
            _restrict_to_readable(info.value_type, schema.get("additionalProperties", {}))
        case inspect.StructType() | inspect.DataclassType() | inspect.TypedDictType():
            for field in info.fields:
                _restrict_to_readable(field.type, schema["properties"][field.encode_name])
        case _ if type(info) in _FORMATS:
            schema.setdefault("pattern", PATTERNS[_FORMATS[type(info)]])


def _structural(given: Object, definitions: Object, path: str) -> Object:
    """Inline references and rewrite a JSON Schema as a structural schema."""
    schema = {key: value for key, value in given.items() if key not in _IGNORED}
    for key in schema.keys() & _UNSUPPORTED:
        raise TypeError(f"{path}: a CRD cannot express {_UNSUPPORTED[key]}")
    if schema.pop("propertyNames", None) is not None:
        schema[_UNENFORCED] = _DICT_KEYS
    if "$ref" in schema:
        others = dict(definitions)
        named = others.pop(schema.pop("$ref").rpartition("/")[2], None)
        if named is None:
            raise TypeError(f"{path}: a CRD cannot express a type that contains itself: use dict[str, Any]")
        summary = {"description": named["description"].split("\n\n")[0]} if "description" in named else {}
        return _structural(_override(named | summary, schema), others, path)
    if "anyOf" in schema and "required" not in schema["anyOf"][0]:
        members = [member for member in schema.pop("anyOf") if member.get("type") != "null"]
        if members == [{"type": "string", "format": "binary"}, {"type": "string"}]:
            members = [{"type": "string", "format": "byte"}]  # Base64 data in a model of the official client.
        if len(members) == 1:
            return _structural(_override(members[0], schema), definitions, path)
        schema = _int_or_string(members, path) | schema
    _to_openapi(schema)
    if "properties" in schema:
        schema.pop("additionalProperties", None)
        schema["properties"] = {
            name: _structural(inner, definitions, f"{path}.{name}")
            for name, inner in schema["properties"].items()
        }
        if "default" in schema:  # The API server validates a default before it applies nested defaults.
            schema["default"] = defaults_of(schema) | schema["default"]
    elif schema.get("type") == "array":
        item = schema["items"] = _structural(schema.get("items", {}), definitions, f"{path}[]")
        if (
            given.get("uniqueItems")
            and item.get("type", "object") in ("object", "array")
            and "anyOf" not in item
        ):
            del schema["x-kubernetes-list-type"]
            schema[_UNENFORCED] = "unique items in a set of objects or lists"
    elif isinstance(values := schema.pop("additionalProperties", None), dict):
        schema["additionalProperties"] = _structural(values, definitions, f"{path}[]")
    elif schema.get("type", "object") == "object" and "anyOf" not in schema:
        schema["x-kubernetes-preserve-unknown-fields"] = True
    return schema


def _int_or_string(members: list[Object], path: str) -> Object:
    """Return the schema of `int | str`, with the limits of both members."""
    limits = {key: value for member in members for key, value in member.items() if key != "type"}
    if {member.get("type") for member in members} != {"integer", "string"}:
        raise TypeError(
            f"{path}: a CRD supports no unions except X | None and int | str: use a field for each"
        )
    union = {"anyOf": [{"type": "integer"}, {"type": "string"}], "x-kubernetes-int-or-string": True}
    if len(members) > 2 or limits.keys() & {"enum", "const", _UNENFORCED}:
        return union | {_UNENFORCED: "the allowed values of this union"}
    return union | {key: value for key, value in limits.items() if key in _LIMITS}


def defaults_of(schema: Object) -> Object:
    """Return the default values of the properties of an object schema."""
    return {name: inner["default"] for name, inner in schema["properties"].items() if "default" in inner}


def _override(of_type: Object, of_field: Object) -> Object:
    """Merge the schema of a field over the schema of its type. The validation rules of both apply."""
    rules = [*of_type.get(RULES, ()), *of_field.get(RULES, ())]
    return of_type | of_field | ({RULES: rules} if rules else {})


def _to_openapi(schema: Object) -> None:
    """Replace JSON Schema keywords with their OpenAPI 3.0 equivalents, in place."""
    if "const" in schema:
        schema["enum"] = [schema.pop("const")]
    if "enum" in schema:
        schema["enum"] = [value for value in schema["enum"] if value is not None]
        schema.setdefault("type", {str: "string", bool: "boolean"}.get(type(schema["enum"][0]), "integer"))
    for exclusive, limit in (("exclusiveMinimum", "minimum"), ("exclusiveMaximum", "maximum")):
        if not isinstance(schema.get(exclusive, False), bool):
            schema[limit], schema[exclusive] = schema[exclusive], True
    if schema.pop("uniqueItems", False):
        schema["x-kubernetes-list-type"] = "set"
    if schema.pop("contentEncoding", "") == "base64":
        schema["format"] = "byte"
    if required := schema.pop("required", None):
        schema["required"] = sorted(required)
    if (default := schema.pop("default", None)) not in (None, ""):
        schema["default"] = unstructured(default)


def ordered(schema: Object) -> Object:
    """Return a schema with its keys in a stable, readable order."""
    result = {key: schema[key] for key in (*_ORDER, *sorted(schema)) if key in schema}
    for key in result.keys() & {"items", "additionalProperties"}:
        result[key] = ordered(result[key])
    if "properties" in result:
        result["properties"] = {name: ordered(inner) for name, inner in sorted(result["properties"].items())}
    return result
