"""Properties files, as Java, librdkafka's users and Windows write them."""

from __future__ import annotations

import pytest

from restate_node.tools.ingest.properties import for_librdkafka, parse_properties

LOGIN = "sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required"


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
@pytest.mark.parametrize("line_end", ["\n", "\r\n", "\r"])
def test_encodings_and_line_ends(encoding: str, line_end: str) -> None:
    """Goal: the editor makes no difference. How: one text in each form."""
    text = line_end.join(["a=grün", "# comment \\", "", "  ! comment", "b=1,\\", "   2", ""])
    assert parse_properties(text.encode(encoding)) == [("a", "grün"), ("b", "1,2")]


@pytest.mark.parametrize(
    ("line", "value"),
    [
        ("a.b = x=y ", "x=y"),
        ("a.b: host:9092", "host:9092"),
        ("a.b\tx y", "x y"),
        ("a.b=", ""),
        ("a.b=x#y", "x#y"),
        (r"a.b=host\:9092", "host:9092"),
        (r"a.b=\ p\=\#\!\\\ ", r" p=#!\ "),
        (r"a.b=gr\u00FCn\uD83D\uDE00", "grün😀"),
        (r"a.b=C\:\\temp\\new.pem", r"C:\temp\new.pem"),
        (r"a.b=C:\temp\new.pem", r"C:\temp\new.pem"),
        (r"a.b=\\server\share", r"\\server\share"),
        ("a.b=C:\\certs\\\n# comment", "C:\\certs\\"),
        (r"a.b=-----BEGIN X-----\nAA\=\n", "-----BEGIN X-----\nAA=\n"),
    ],
)
def test_values(line: str, value: str) -> None:
    """Goal: Java's escapes work, and other backslashes stay. How: a table."""
    assert parse_properties(line.encode()) == [("a.b", value)]


def test_the_file_of_a_java_client() -> None:
    """Goal: its login works, and its classes do not matter. How: a login over three lines."""
    text = f"""key.deserializer=Text\n{LOGIN} \\\n  username="ann" \\\n  password='p "=;';"""
    expected = [("sasl.username", "ann"), ("sasl.password", 'p "=;')]
    assert parse_properties(text.encode()) == expected


@pytest.mark.parametrize("line", ["secret", "[secret]", "=secret", f'{LOGIN} token="secret";'])
def test_an_error_names_the_line(line: str) -> None:
    """Goal: the operator finds the place, and the log shows no password. How: a bad second line."""
    with pytest.raises(ValueError, match=r"^line 2: ") as raised:
        parse_properties(f"a=1\n{line}".encode())
    assert "secret" not in str(raised.value)


@pytest.mark.parametrize(
    ("java", "expected"),
    [
        ("truststore.type=PEM truststore.location=ca", "ca.location=ca"),
        ("truststore.type=PEM truststore.certificates=text", "ca.pem=text"),
        ("keystore.type=PEM keystore.location=own", "certificate.location=own key.location=own"),
        ("keystore.key=a keystore.certificate.chain=b", "key.pem=a certificate.pem=b"),
        ("keystore.type=PKCS12 keystore.location=own", "keystore.location=own"),
        ("endpoint.identification.algorithm=", "endpoint.identification.algorithm=none"),
        ("endpoint.identification.algorithm=https", "endpoint.identification.algorithm=https"),
    ],
)
def test_javas_names_for_tls(java: str, expected: str) -> None:
    """Goal: they work where librdkafka has their meaning. How: a table, without `ssl.`."""
    assert for_librdkafka(tls_entries(java)) == dict(tls_entries(expected))


@pytest.mark.parametrize(
    ("java", "replacement"),
    [
        ("truststore.location=ca.jks", "ssl.ca.location"),
        ("keystore.type=JKS keystore.location=own.jks", "PKCS12"),
    ],
)
def test_stores_that_only_java_reads(java: str, replacement: str) -> None:
    """Goal: the refusal names the replacement. How: a table."""
    with pytest.raises(ValueError, match=replacement):
        for_librdkafka(tls_entries(java))


def tls_entries(text: str) -> list[tuple[str, str]]:
    return parse_properties("\n".join(f"ssl.{entry}" for entry in text.split()).encode())


@pytest.mark.parametrize("encoding", ["utf-16", "latin-1"])
def test_another_encoding_is_named(encoding: str) -> None:
    """Goal: no password is misread."""
    with pytest.raises(ValueError, match="save it as UTF-8"):
        parse_properties("a=grün".encode(encoding))
