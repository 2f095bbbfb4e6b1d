"""Builds the TLS context, which verifies a dispatcher as metactl does."""

from __future__ import annotations

import ssl

from .errors import SettingsError
from .settings import Settings

# The cluster's CA also signs the certificates of these roles, whose holders must not receive a user's token.
_REJECTED_ROLES = {f"metastore:{role}" for role in ("node", "submitter", "viewer", "flink")}


def context_of(settings: Settings) -> ssl.SSLContext:
    """Loads the CAs, revocation lists and client certificate. Without a CA, it trusts those of the system."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.sslsocket_class, context.sslobject_class = _Socket, _Object
    what = f"the CA file {settings.ca_file}" if settings.ca_file else "the CA"
    try:
        if settings.ca or settings.ca_file:
            context.load_verify_locations(settings.ca_file, cadata=settings.ca)
        elif any(url.startswith("https://") for url in settings.urls()):
            context.load_default_certs()
        if settings.crl_file:
            what = f"the CRL file {settings.crl_file}"
            context.load_verify_locations(settings.crl_file)
            context.verify_flags |= ssl.VERIFY_CRL_CHECK_LEAF
        if settings.cert_file:
            what = f"the certificate {settings.cert_file} with the key {settings.key_file}"
            # Without a password, OpenSSL would prompt for that of an encrypted key.
            context.load_cert_chain(settings.cert_file, settings.key_file, password="")
    except (OSError, TypeError) as error:
        raise SettingsError(f"cannot load {what}: {error}") from None
    return context


def _check_role(connection: ssl.SSLSocket | ssl.SSLObject) -> None:
    for name in (connection.getpeercert() or {}).get("subject", ()):
        for attribute in name:
            if attribute[0] == "organizationalUnitName" and attribute[1] in _REJECTED_ROLES:
                message = f"the certificate has the role {attribute[1]}; check that this is a dispatcher's address"
                raise ssl.SSLCertVerificationError(ssl.SSL_ERROR_SSL, message)


class _Socket(ssl.SSLSocket):
    """The connection of a synchronous client."""

    def do_handshake(self, block: bool = False) -> None:
        super().do_handshake(block)
        _check_role(self)


class _Object(ssl.SSLObject):
    """The connection of an asynchronous client."""

    def do_handshake(self) -> None:
        super().do_handshake()
        _check_role(self)
