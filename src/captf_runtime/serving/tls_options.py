"""Restrict the TLS versions, cipher suites and key exchange groups of a server.

Options use the cipher suite names and group numbers of the IANA TLS registries, as Kubernetes components do. This
module translates them to the names that OpenSSL uses.
"""

from __future__ import annotations

import ssl
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final, cast

VERSIONS: Final[Mapping[str, ssl.TLSVersion]] = {
    "VersionTLS10": ssl.TLSVersion.TLSv1,
    "VersionTLS11": ssl.TLSVersion.TLSv1_1,
    "VersionTLS12": ssl.TLSVersion.TLSv1_2,
    "VersionTLS13": ssl.TLSVersion.TLSv1_3,
}

#: The OpenSSL names of the cipher suites for TLS 1.2 and earlier.
CIPHER_SUITES: Final[Mapping[str, str]] = {
    "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256": "ECDHE-ECDSA-AES128-GCM-SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384": "ECDHE-ECDSA-AES256-GCM-SHA384",
    "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256": "ECDHE-ECDSA-CHACHA20-POLY1305",
    "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256": "ECDHE-RSA-AES128-GCM-SHA256",
    "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384": "ECDHE-RSA-AES256-GCM-SHA384",
    "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256": "ECDHE-RSA-CHACHA20-POLY1305",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256": "ECDHE-ECDSA-AES128-SHA256",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256": "ECDHE-RSA-AES128-SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA": "ECDHE-ECDSA-AES128-SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA": "ECDHE-ECDSA-AES256-SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA": "ECDHE-RSA-AES128-SHA",
    "TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA": "ECDHE-RSA-AES256-SHA",
    "TLS_RSA_WITH_AES_128_GCM_SHA256": "AES128-GCM-SHA256",
    "TLS_RSA_WITH_AES_256_GCM_SHA384": "AES256-GCM-SHA384",
    "TLS_RSA_WITH_AES_128_CBC_SHA256": "AES128-SHA256",
    "TLS_RSA_WITH_AES_128_CBC_SHA": "AES128-SHA",
    "TLS_RSA_WITH_AES_256_CBC_SHA": "AES256-SHA",
}
#: The cipher suites of TLS 1.3. They are accepted as options, but cannot be disabled.
TLS13_SUITES: Final = frozenset(
    {"TLS_AES_128_GCM_SHA256", "TLS_AES_256_GCM_SHA384", "TLS_CHACHA20_POLY1305_SHA256"}
)

#: The OpenSSL names of the key exchange groups.
GROUPS: Final[Mapping[int, str]] = {
    23: "prime256v1",
    24: "secp384r1",
    25: "secp521r1",
    29: "X25519",
    30: "X448",
    4588: "X25519MLKEM768",
}
#: Debian 12's Python 3.11.2, for example, can select only the NIST curves, although its OpenSSL has X25519.
_UNSUPPORTED_GROUP: Final = (
    "cannot be selected with this version of Python and its TLS library: upgrade them, or use 23, 24 or 25"
)


@dataclass(frozen=True, slots=True)
class TlsOptions:
    """The TLS settings of a server.

    Args:
        min_version: The minimum TLS version, as a key of `VERSIONS`.
        cipher_suites: IANA cipher suite names. Empty selects the OpenSSL default. TLS 1.3 is not affected.
        groups: IANA numbers of key exchange groups, as keys of `GROUPS`. Empty selects the OpenSSL default. More than
            one group requires Python 3.15.
    """

    min_version: str = "VersionTLS12"
    cipher_suites: Sequence[str] = ()
    groups: Sequence[int] = ()

    @property
    def minimum_version(self) -> ssl.TLSVersion:
        """The minimum TLS version as an `ssl` constant."""
        return VERSIONS[self.min_version]

    def configure(self, context: ssl.SSLContext) -> None:
        """Apply the cipher suites and groups to a context.

        Raises:
            ssl.SSLError, ValueError: This OpenSSL build supports none of the suites, or does not support a group.
        """
        old = [CIPHER_SUITES[name] for name in self.cipher_suites if name not in TLS13_SUITES]
        if old:
            context.set_ciphers(":".join(old))
        if not self.groups:
            return
        names = [GROUPS[number] for number in self.groups]
        set_groups = getattr(context, "set_groups", None)
        if set_groups is not None:
            cast("Callable[[str], None]", set_groups)(":".join(names))
        elif len(names) == 1:
            context.set_ecdh_curve(names[0])
        else:
            raise ValueError("this version of Python can restrict key exchange to one group only")

    def problems(self) -> list[tuple[str, str, str]]:
        """Return `(option, value, reason)` for each setting that is invalid or that this system does not support."""
        found = []
        if self.min_version not in VERSIONS:
            found.append(("min-version", self.min_version, f"must be one of {', '.join(VERSIONS)}"))
        known = set(CIPHER_SUITES) | TLS13_SUITES
        for name in self.cipher_suites:
            if name not in known:
                found.append(("cipher-suites", name, "is not a known cipher suite"))
            elif name in CIPHER_SUITES and not TlsOptions(cipher_suites=(name,))._is_supported():
                found.append(("cipher-suites", name, "is not built into this TLS library"))
        for number in self.groups:
            if number not in GROUPS:
                known_groups = ", ".join(map(str, GROUPS))
                found.append(("curve-preferences", str(number), f"must be one of {known_groups}"))
            elif not TlsOptions(groups=(number,))._is_supported():
                found.append(("curve-preferences", str(number), _UNSUPPORTED_GROUP))
        if not found and len(self.groups) > 1 and not self._is_supported():
            listed = ",".join(map(str, self.groups))
            found.append(
                ("curve-preferences", listed, "this version of Python can be restricted to one group only")
            )
        return found

    def _is_supported(self) -> bool:
        try:
            self.configure(ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER))
        except (ssl.SSLError, ValueError):
            return False
        return True
