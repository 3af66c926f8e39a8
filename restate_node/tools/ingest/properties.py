r"""Reads the properties of a Kafka client from a file, as Java, librdkafka or Windows write it.

    bytes ─▶ text ─▶ lines, joined at a backslash ─▶ name and value ─▶ librdkafka's names

Java escapes with backslashes, and librdkafka's files do not. So a value is unescaped only if Java
could have written it: `C\:\\certs` and `C:\certs` name the same directory.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from typing import Final

from restate_node.types.texts.text_files import file_text

_ENTRY: Final = re.compile(r"([\w.-]+)(?:\s*[=:]\s*|\s+)(.*)", re.ASCII | re.DOTALL)
_ESCAPE: Final = re.compile(r"\\(u[0-9a-fA-F]{4}|[\\:=#! \"'])")
_ESCAPE_IN_PEM: Final = re.compile(r"\\([nr=])")
_CONTROLS: Final = {"n": "\n", "r": "\r"}
_PASSWORD_LOGIN: Final = re.compile(r"\S+\.(Plain|Scram)LoginModule\s")
_JAAS_OPTION: Final = re.compile(r"""\b(\w+)\s*=\s*(?:(["'])((?:\\.|(?!\2).)*)\2|([^\s;]+))""")
_ONLY_FOR_JAVA: Final = re.compile(
    r"(key|value)\.(de)?serializer|max\.poll\.records|(schema\.registry|basic\.auth)\..*"
)
"""The properties that configure parts of a Java program which `restate-ingest` does not have."""
_PEM_TEXTS: Final = {
    "ssl.truststore.certificates": "ssl.ca.pem",
    "ssl.keystore.certificate.chain": "ssl.certificate.pem",
    "ssl.keystore.key": "ssl.key.pem",
}
_HOST_CHECK: Final = "ssl.endpoint.identification.algorithm"


def parse_properties(content: bytes) -> list[tuple[str, str]]:
    """Read a file of properties. Raises ValueError, which names the line but not its text: that may
    be a password.
    """
    properties: list[tuple[str, str]] = []
    for number, line in _lines(file_text(content)):
        if (entry := _ENTRY.fullmatch(line)) is None:
            raise ValueError(f"line {number}: write each property as NAME=VALUE")
        name, value = entry[1], _unescaped(entry[2])
        if name == "sasl.jaas.config":
            properties += _login(value, number)
        elif not _ONLY_FOR_JAVA.fullmatch(name):
            properties.append((name, value))
    return properties


def for_librdkafka(entries: Iterable[tuple[str, str]]) -> dict[str, str]:
    """Translate Java's properties for TLS. The last entry of a name counts. Raises ValueError."""
    properties = {_PEM_TEXTS.get(name, name): value for name, value in entries}
    if properties.get(_HOST_CHECK) == "":
        properties[_HOST_CHECK] = "none"
    kind = properties.pop("ssl.truststore.type", "").upper()
    if (path := properties.pop("ssl.truststore.location", None)) is not None:
        if kind != "PEM":
            raise ValueError(
                "ssl.truststore.location works only with ssl.truststore.type=PEM: "
                "export the CAs as PEM, and name that file in ssl.ca.location"
            )
        properties.setdefault("ssl.ca.location", path)
    kind = properties.pop("ssl.keystore.type", "PKCS12").upper()
    if kind != "PKCS12" and (path := properties.pop("ssl.keystore.location", None)) is not None:
        if kind != "PEM":
            raise ValueError(
                f"ssl.keystore.type={kind} does not work: convert the keystore to PKCS12, "
                "or name PEM files in ssl.certificate.location and ssl.key.location"
            )
        properties = {"ssl.certificate.location": path, "ssl.key.location": path, **properties}
    return properties


def _lines(text: str) -> Iterator[tuple[int, str]]:
    """Each entry, with the number of its first line."""
    lines = enumerate(re.split(r"\r\n|\r|\n", text), start=1)
    for number, first in lines:
        entry = first.lstrip()
        if entry and entry[0] not in "#!":
            while _continues(entry):
                entry = entry[:-1] + next(lines, (0, ""))[1].lstrip()
            yield number, entry


def _continues(line: str) -> bool:
    r"""Whether a line continues on the next.

    The last backslash of a path such as `C:\certs\` does not count.
    """
    return line.endswith("\\") and _is_escaped(line[:-1])


def _escape_of(text: str) -> re.Pattern[str]:
    return _ESCAPE_IN_PEM if "-----BEGIN" in text else _ESCAPE


def _is_escaped(text: str) -> bool:
    return "\\" not in _escape_of(text).sub("", text)


def _unescaped(value: str) -> str:
    """Remove Java's escapes from a value. Blanks at the end count only if they are escaped."""
    value = re.sub(r"(?<!\\)\s+\Z", "", value)
    if not _is_escaped(value):
        return value
    text = _escape_of(value).sub(lambda escape: _character(escape[1]), value)
    return text.encode("utf-16", "surrogatepass").decode("utf-16", "replace")


def _character(escaped: str) -> str:
    return chr(int(escaped[1:], 16)) if len(escaped) > 1 else _CONTROLS.get(escaped, escaped)


def _login(jaas: str, number: int) -> list[tuple[str, str]]:
    """The properties of librdkafka for a login with a password."""
    options = {
        name: re.sub(r"\\(.)", r"\1", quoted) or bare
        for name, _, quoted, bare in _JAAS_OPTION.findall(jaas)
    }
    options.pop("serviceName", None)  # Only Kerberos reads it, also in Java.
    if not _PASSWORD_LOGIN.match(jaas) or options.keys() != {"username", "password"}:
        raise ValueError(
            f"line {number}: sasl.jaas.config works only with a username and a password: "
            "use librdkafka's sasl.kerberos.* or sasl.oauthbearer.* properties"
        )
    return [(f"sasl.{name}", value) for name, value in options.items()]
