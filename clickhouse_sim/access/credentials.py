"""The user and password of ClickHouse clients. The password is the shared secret."""

from __future__ import annotations

import hmac
import os
from collections.abc import Mapping
from dataclasses import dataclass, field

from clickhouse_sim.access.secret import SECRET_VARIABLE, secret_from
from replica.api.errors import AuthenticationFailed, RequiredPassword

USER_VARIABLE = "CHSIM_USER"
DEFAULT_USER = "default"


@dataclass(frozen=True, slots=True)
class Credentials:
    user: str = DEFAULT_USER
    password: str = field(default="", repr=False)

    @classmethod
    def configured(cls, environment: Mapping[str, str] = os.environ) -> Credentials:
        """Return the server's credentials. Raises InvalidSecret."""
        return cls(environment.get(USER_VARIABLE) or DEFAULT_USER, secret_from(environment) or "")

    def require(self, given: Credentials) -> None:
        """Raise RequiredPassword or AuthenticationFailed unless `given` matches."""
        matches = hmac.compare_digest(given.password.encode(errors="surrogatepass"), self.password.encode())
        if not (matches and given.user == self.user):
            raise (RequiredPassword if given == Credentials() else AuthenticationFailed)(
                "Authentication failed: password is incorrect, or there is no user with such name. The user is the "
                f"server's {USER_VARIABLE} or `{DEFAULT_USER}`, and the password is its {SECRET_VARIABLE} or empty"
            )
