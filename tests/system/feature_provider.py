"""The provider of `tests.system.hypervisor`, with a data source, an ephemeral resource, a function and an action.

The action `hv_announce` appends its `text` to the file `announced`, and reports that text as its progress. The data
source and the ephemeral resource `hv_echo`, and the function `echo`, return their argument.
"""

from __future__ import annotations

from collections.abc import Iterator

import grpc
from tests.system.hypervisor_provider import (
    REQUIRED,
    Message,
    Provider,
    decode,
    encode,
    schema,
    serve,
    unpack,
)

TEXT = schema(text=("string", REQUIRED))
ECHO = encode((1, encode((1, "text"), (2, '"string"'))), (3, encode((1, '"string"'))))


class FeatureProvider(Provider):
    def service(self, call: grpc.HandlerCallDetails) -> grpc.RpcMethodHandler | None:
        if call.method.endswith("/InvokeAction"):
            return grpc.unary_stream_rpc_method_handler(self.invoke, decode)
        return super().service(call)

    def handle(self, method: str, request: Message, rpc: grpc.ServicerContext) -> bytes:
        match method:
            case "GetProviderSchema":
                return super().handle(method, request, rpc) + encode(
                    (3, encode((1, "hv_echo"), (2, TEXT))),
                    (7, encode((1, "echo"), (2, ECHO))),
                    (8, encode((1, "hv_echo"), (2, TEXT))),
                    (11, encode((1, "hv_announce"), (2, encode((1, TEXT))))),
                )
            case "GetFunctions":
                return encode((1, encode((1, "echo"), (2, ECHO))))
            case "ReadDataSource" | "CallFunction":
                return encode((1, request[2]))
            case "OpenEphemeralResource":
                return encode((3, request[2]))
        return super().handle(method, request, rpc)

    def invoke(self, request: Message, _rpc: grpc.ServicerContext) -> Iterator[bytes]:
        text = unpack(request[2])["text"]
        with (self.folder / "announced").open("a") as file:
            file.write(f"{text}\n")
        yield encode((1, encode((1, f"sent {text}"))))
        yield encode((2, b""))


def main() -> None:
    serve(FeatureProvider())
