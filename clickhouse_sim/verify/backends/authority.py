"""The throwaway certificate authority of a verification, and the variables through which the program trusts it."""

from __future__ import annotations

import os
import re
import ssl
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

import certifi
import trustme

from clickhouse_sim.cluster.processes import owner_only
from clickhouse_sim.cluster.settings import LOOPBACK
from clickhouse_sim.endpoints.tls import Tls

_OWN = "CLICKHOUSE_CA_CERT"
TRUST_VARIABLES = (_OWN, "NODE_EXTRA_CA_CERTS", "SSL_CERT_FILE", "CURL_CA_BUNDLE", "REQUESTS_CA_BUNDLE")

# Python may have an OpenSSL of its own, which does not know where the system's roots are.
_SYSTEM_FILES = (
    "/etc/ssl/certs/ca-certificates.crt",  # Debian, Alpine and Arch
    "/etc/pki/tls/certs/ca-bundle.crt",  # Red Hat
    "/etc/ssl/ca-bundle.pem",  # SUSE
    "/etc/ssl/cert.pem",  # macOS
)
_CERTIFICATE = re.compile(rb"-----BEGIN [A-Z0-9 ]*CERTIFICATE-----[^-]+-----END [A-Z0-9 ]*CERTIFICATE-----")
_IF_REFUSED = (
    "A client began TLS but sent no request. If it refused verify's certificate, let it trust the file that "
    f'{_OWN} names, as with ca_certs=os.environ["{_OWN}"] in clickhouse-driver.'
)


class Authority:
    """Issues the certificate of all ports, and then discards its key. It writes certificates to `folder`."""

    def __init__(self, folder: Path) -> None:
        authority = trustme.CA(organization_name="chsim verify")
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        authority.issue_cert("localhost", LOOPBACK, "::1").configure_cert(context)
        self.tls = Tls(context)
        self.variables: dict[str, str] = {}
        for name, sources in _trusted_before().items():
            self.variables[name] = str(folder / f"{name.lower()}.pem")
            with open(self.variables[name], "wb", opener=owner_only) as bundle:
                bundle.write(b"\n".join([*_certificates(sources), authority.cert_pem.bytes()]))

    def drop_unused(self) -> None:
        """Call when the program has succeeded. If it has not used TLS, later runs get only verify's own variable.

        The others can make a client parse all roots although it needs none: Node 20 then starts 0.1 s later.
        """
        if not self.tls.has_handshake:
            self.variables = {_OWN: self.variables[_OWN]}

    def advice(self) -> str:
        """Return what to do about a program that has failed, or nothing."""
        return _IF_REFUSED if self.tls.has_refusal else ""


def _trusted_before() -> dict[str, list[str]]:
    """Return, for each variable, the files and folders that its clients trust in this process's environment."""
    given, system = os.environ.get, ssl.get_default_verify_paths()
    # A variable replaces the default of all its clients, which is the system's file for some and certifi for others.
    openssl, curl, requests = given("SSL_CERT_FILE"), given("CURL_CA_BUNDLE"), given("REQUESTS_CA_BUNDLE")
    usual = [openssl] if openssl else [system.openssl_cafile, *_SYSTEM_FILES, certifi.where()]
    return {
        _OWN: [given(_OWN, "")],
        "NODE_EXTRA_CA_CERTS": [given("NODE_EXTRA_CA_CERTS", "")],
        "SSL_CERT_FILE": usual,
        "CURL_CA_BUNDLE": [curl] if curl else [*usual, system.capath or ""],
        "REQUESTS_CA_BUNDLE": [requests or curl or certifi.where()],
    }


def _certificates(sources: Iterable[str]) -> list[bytes]:
    """Return each certificate once, since a client parses all of them. A private key in the same file is omitted."""
    found: dict[bytes, bytes] = {}
    for source in map(Path, filter(None, sources)):
        for file in source.glob("*.[0-9]") if os.path.isdir(source) else [source]:  # OpenSSL's names are hashes
            with suppress(OSError):  # no client could have read it either
                found |= {b"".join(each.split()): each for each in _CERTIFICATE.findall(file.read_bytes())}
    return list(found.values())
