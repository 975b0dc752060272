from __future__ import annotations

import pytest

from captf_controllers.runner.protocol.request import Request, UsageError, decode_request, encode_request


def test_request_is_decoded_as_it_was_encoded() -> None:
    request = Request(
        "apply",
        command=["/x,y", "z"],
        force_unlock='-"$(TOKEN)$$ é\\',
        state_labels={"clusterctl.cluster.x-k8s.io/move": ""},
        guard_deletes=True,
    )
    argument = encode_request(request)
    assert decode_request([argument]) == request
    assert "$" not in argument, "the kubelet expands $(NAME)"


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["--op=apply", "--bin=x"], "^unknown flag --op"),
        (['--request={"op": "apply"}', "extra"], "^unknown flag extra"),
        (['--request={"op": "apply", "nope": 1}'], "^unknown flag nope"),
        (['--request={"op": "resize"}'], "one of apply, destroy"),
        (["--request=[]"], "JSON object"),
        (["--request={"], "JSON object"),
        ([], "must be given once"),
    ],
)
def test_usage_error_names_the_invalid_part(arguments: list[str], message: str) -> None:
    with pytest.raises(UsageError, match=message):
        decode_request(arguments)
