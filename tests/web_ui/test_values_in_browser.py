"""Values are shown, sent and stored unchanged, in a real browser against a real node."""

from __future__ import annotations

import csv
import io
import json
import random
import subprocess
from typing import Any
from urllib.parse import quote

import pytest
import restate
from playwright.sync_api import Page, expect
from pydantic import BaseModel
from restate.serde import BytesSerde

from tests.process.node_processes import NodeProcess, eventually, http
from tests.process.sdk_services import serve_here
from tests.web_ui.shop import WITHIN_S, register, rows
from tests.web_ui.steps import auth, card, confirm, download, press, run_query, see

pytestmark = [pytest.mark.process, pytest.mark.medium]

RAW = {"input_serde": BytesSerde(), "output_serde": BytesSerde()}
PIECES = [*"aZ ü日😀'\"\\/<&%+#,;:{}[]\t\ufffd\u00a0\u2028\u202e", "  ", "007", "\\u00fc", "null"]
NUMBERS = ["9007199254740993", "0.12345678901234567890", "1.50", "1E5", "-0", "-0.0", "1" * 30]

vault = restate.VirtualObject("Vault")
received: list[Any] = []


class Account(BaseModel):
    number: int = 9007199254740993


@vault.handler(accept="*/*", **RAW)
async def put(ctx: restate.ObjectContext, value: bytes) -> bytes:
    ctx.set("value", value, serde=BytesSerde())
    return value


@vault.handler("open")
async def open_account(ctx: restate.ObjectContext, account: Account) -> str:
    received.append(account.number)
    return "Jürgen 日本 \ufffd"


@pytest.fixture(scope="module", autouse=True)
def deployment(node: NodeProcess) -> None:
    register(node, serve_here(vault))


def literal(text: str) -> str:
    return "'" + text.replace("'", "''") + "'"


def stored(node: NodeProcess, key: str) -> bytes | None:
    found = rows(node, f"select value from state where service_key = {literal(key)}")
    return bytes.fromhex(found[0]["value"]) if found else None


def wait_for_value(node: NodeProcess, key: str, value: bytes) -> None:
    last: list[bytes | None] = []
    eventually(lambda: last.append(stored(node, key)) or last[-1] == value, WITHIN_S, repr(value))


def store(node: NodeProcess, key: str, value: bytes) -> None:
    assert http(f"{node.ingress}/Vault/{quote(key, safe='')}/put", value)[0] == 200


def edit(page: Page, node: NodeProcess, key: str) -> None:
    auth(page, node, f"state?service=Vault&key={quote(key, safe='')}")
    press(page, "Edit")


def save(page: Page) -> None:
    press(page, "Review…")
    confirm(page, "Save 1 change")
    see(page, "Your change is saved")


def table_of(page: Page, sql: str) -> list[list[str]]:
    """The titles and the rows that the console shows."""
    run_query(page, sql)
    see(page, "Download")
    shown = "(rows) => rows.map((row) => [...row.cells].map((cell) => cell.innerText))"
    return page.locator(".result tr").evaluate_all(shown)


def csv_of(page: Page) -> list[list[str]]:
    text = download(page, "CSV")
    assert text.startswith("\ufeff")
    return list(csv.reader(io.StringIO(text[1:], newline="")))


def test_a_result_has_its_own_columns(page: Page, node: NodeProcess) -> None:
    """Goal: equal names, nulls, names like numbers and no rows change nothing. How: a table."""
    auth(page, node, "sql")
    join = """select a.id, b.id from (values (1), (2)) a(id)
        left join (values (1, 100)) b(k, id) on a.id = b.k order by 1"""
    assert table_of(page, join) == [["id", "id"], ["1", "100"], ["2", "null"]]
    assert csv_of(page) == [["id", "id"], ["1", "100"], ["2", ""]]
    assert json.loads(download(page, "JSON")) == [{"id": 1, "id:1": 100}, {"id": 2, "id:1": None}]

    ordered = 'select null as constructor, 1 as "2027", 2 as "2026"'
    assert table_of(page, ordered) == [["constructor", "2027", "2026"], ["null", "1", "2"]]
    assert list(json.loads(download(page, "JSON"))[0]) == ["constructor", "2027", "2026"]
    assert csv_of(page)[0] == ["constructor", "'2027", "'2026"]

    assert table_of(page, "select key from state where false") == [["key"]]
    assert (csv_of(page), json.loads(download(page, "JSON"))) == ([["key"]], [])
    assert table_of(page, "select max(key) as m from state where false") == [["m"], ["null"]]
    assert table_of(page, "select cast('NaN' as double) as n") == [["n"], ["NaN"]]
    assert json.loads(download(page, "JSON")) == [{"n": "NaN"}]


def test_texts_stay_texts_in_a_spreadsheet(page: Page, node: NodeProcess) -> None:
    """Goal: a text that would be converted is marked, and no small number. The JSON has none."""
    converted = ["007", "1E5", "3/4", "1" * 20, "=1+1", " 5", "TRUE", "May-1", "-3"]
    converted += ["Fri Jan 8 2027", "Friday, 8 January 2027"]
    texts = [*converted, "Zoë", '{"a":1}', "", "Mayor", "Friday"]
    auth(page, node, "sql")
    values = ", ".join(f"({literal(text)}, -3)" for text in texts)
    table_of(page, f"select * from (values {values}) v(text, number)")
    assert csv_of(page)[1:] == [["'" * (text in converted) + text, "-3"] for text in texts]
    assert json.loads(download(page, "JSON")) == [{"text": text, "number": -3} for text in texts]


def test_a_spreadsheet_rounds_no_integer(page: Page, node: NodeProcess) -> None:
    """Goal: one with more than 15 digits is marked as a text, and so is a title like a number."""
    auth(page, node, "sql")
    table_of(page, 'select 9007199254740993 as "007", 999999999999999 as b, 0.1e0 + 0.2e0 as c')
    assert csv_of(page) == [
        ["'007", "b", "c"],
        ["'9007199254740993", "999999999999999", "0.30000000000000004"],
    ]


def test_a_spreadsheet_rounds_no_decimal(page: Page, node: NodeProcess) -> None:
    """Goal: one with more than 15 significant digits is marked. In JSON it stays a number."""
    rounded = ["12345678901234.560", "-1234567890123456.000", "1234567890123.456"]
    numbers = [*rounded, "1234567890123.450", "0.001"]
    auth(page, node, "sql")
    values = ", ".join(f"(cast('{number}' as decimal(20, 3)))" for number in numbers)
    table_of(page, f"select * from (values {values}) v(n)")
    assert csv_of(page)[1:] == [["'" * (number in rounded) + number] for number in numbers]
    assert f'{{"n":{rounded[0]}}}' in download(page, "JSON")


def test_a_duration_has_units(page: Page, node: NodeProcess) -> None:
    """Goal: and all its digits. The downloads keep the form that programs read."""
    shown = {2591482382106366: "29 d 23 h 51 min 22.382106366 s", -5 * 10**8: "-0.5 s", 0: "0 s"}
    auth(page, node, "sql")
    values = ", ".join(f"({nanoseconds})" for nanoseconds in shown)
    sql = f"select arrow_cast(n, 'Duration(Nanosecond)') as took from (values {values}) v(n)"
    assert table_of(page, sql)[1:] == [[text] for text in shown.values()]
    assert json.loads(download(page, "JSON"))[0] == {"took": "PT2591482.382106366S"}


def test_a_time_after_the_year_9999(page: Page, node: NodeProcess) -> None:
    """Goal: it is not shown as null."""
    auth(page, node, "sql")
    found = table_of(page, "select to_timestamp_seconds(400000000000) as t")
    assert found == [["t"], ["+14645-06-30T15:06:40"]]


def test_a_cut_payload_ends_with_a_whole_letter(page: Page, node: NodeProcess) -> None:
    """Goal: no part of an escape is shown. How: 4 KiB end in the second one of a pair."""
    body = json.dumps("a" * 4086 + "😀 and more").encode()
    sent = json.loads(http(f"{node.ingress}/Vault/cut/put/send", body)[1])["invocationId"]
    auth(page, node, f"invocations/{sent}")
    expect(card(page, "Input").locator("pre")).to_have_text('"' + "a" * 4086)


def test_an_edit_at_two_places_keeps_what_is_between(page: Page, node: NodeProcess) -> None:
    """Goal: its spaces, and two spellings of one text. How: add an item before it, and after it."""
    document = '{"a": [1], "b": "\\u00fc",  "c": "ü", "d": { "e": 1.50 }, "z": [2]}'
    store(node, "twice", document.encode())
    edit(page, node, "twice")
    area = page.get_by_label("New value of value")
    area.fill(area.input_value().replace("  1\n", "  1, 7\n").replace("  2\n", "  2, 8\n"))
    save(page)
    assert stored(node, "twice") == document.replace("1]", "1,7]").replace("2]", "2,8]").encode()


def test_an_edit_changes_only_what_is_typed(page: Page, node: NodeProcess) -> None:
    """Goal: carriage returns, escapes, spaces and digits survive. How: type into two values."""
    store(node, "lines", b"a,b\r\n1,2\r\n")
    edit(page, node, "lines")
    page.get_by_label("New value of value").press("Control+Home")
    page.keyboard.type("X")
    press(page, "Review…")
    expect(page.locator(".side pre").last).to_have_text("Xa,b␍\n1,2␍\n")
    confirm(page, "Save 1 change")
    wait_for_value(node, "lines", b"Xa,b\r\n1,2\r\n")

    document = b'{"2": "J\\u00fcrgen", "1": [1.50, 7], "z": 9007199254740993}\r\n'
    store(node, "document", document)
    edit(page, node, "document")
    area = page.get_by_label("New value of value")
    assert "Jürgen" in area.input_value()
    area.fill(area.input_value().replace("  7", "  8"))
    save(page)
    assert stored(node, "document") == document.replace(b" 7", b" 8")


def test_a_call_is_sent_and_shown_unchanged(page: Page, node: NodeProcess) -> None:
    """Goal: a default keeps its digits, an idempotency key its letters, and the output is text."""
    auth(page, node, "services/Vault?handler=open")
    page.get_by_label("Key", exact=True).fill("..")
    for key in ("bestellung-müller", "注文-1"):
        page.get_by_label("Idempotency key").fill(key)
        press(page, "Call")
        see(page, '"Jürgen 日本 \ufffd"')
        command = page.locator(".snippet pre").inner_text()
        assert json.loads(subprocess.check_output(command, shell=True)) == "Jürgen 日本 \ufffd"
    assert received == [9007199254740993] * 2, "curl has found the calls of the form"
    page.get_by_role("link", name="Open the invocation").click()
    expect(card(page, "Output")).to_contain_text("Jürgen 日本")
    expect(card(page, "Timeline")).to_contain_text("Jürgen 日本")


def test_a_key_keeps_its_spaces(page: Page, node: NodeProcess) -> None:
    """Goal: what the page shows can be copied into a search."""
    store(node, "  a   b ", b"1")
    auth(page, node, "state?service=Vault&find=%20")
    key = page.locator(".menu strong").first.inner_text()
    assert key == "  a   b "
    auth(page, node, "invocations")
    page.get_by_label("Key", exact=True).fill(f"{key} ")
    see(page, "Your key begins or ends with a space")
    page.get_by_label("Key", exact=True).fill(key)
    assert page.locator("tbody a").first.inner_text() == f"Vault/{key}/put"


def odd_text(rng: random.Random) -> str:
    return "".join(rng.choices(PIECES, k=rng.randint(1, 8)))


def odd_json(rng: random.Random) -> str:
    """Compact, with keys that JavaScript would reorder."""
    texts = [json.dumps(odd_text(rng), ensure_ascii=escapes) for escapes in (True, False)]
    numbers = ",".join(rng.sample(NUMBERS, 4))
    return f'{{"10":{texts[0]},"2":[{numbers},{{}}],"body":{texts[1]},"__proto__":"mark"}}'


@pytest.mark.parametrize(
    "seed", [0, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(1, 12))]
)
def test_odd_values_come_back_unchanged(page: Page, node: NodeProcess, seed: int) -> None:
    """Goal: each way in and out keeps the bytes. How: seeded texts and numbers."""
    rng = random.Random(seed)
    key, document = f"{odd_text(rng)}{seed}".replace("\t", ""), odd_json(rng)
    text = f"{odd_text(rng)}\r\n{odd_text(rng)}\r{odd_text(rng)}\n."

    auth(page, node, "services/Vault?handler=put")
    page.get_by_label("Key", exact=True).fill(key)
    for body in (f"{odd_text(rng)}\n", document):
        page.get_by_label("Input").fill(body)
        press(page, "Call")
        wait_for_value(node, key, body.encode())
        see(page, "This invocation succeeded")

    for value, old, new in ((document, "mark", "other"), (text, "\n.", "\n!")):
        store(node, key, value.encode())
        auth(page, node, "cluster")
        edit(page, node, key)
        area = page.get_by_label("New value of value")
        area.fill(area.input_value().replace(old, new))
        save(page)
        assert stored(node, key) == value.replace(old, new).encode()

    auth(page, node, "schedule-form")
    page.get_by_label("Name").fill(f"odd-{seed}")
    page.get_by_label("Service").select_option("Vault")
    page.get_by_label("Handler").select_option("put")
    page.get_by_label("Key", exact=True).fill(key)
    page.get_by_label("Input").fill(document)
    page.get_by_label("Minute, hour").fill("0 12 29 2 *")
    press(page, "Create")
    page.get_by_role("link", name="Change").click()
    page.get_by_label("Minute, hour").fill("0 13 29 2 *")
    press(page, "Save")
    expect(page.locator(".heading")).to_contain_text("0 13 29 2 *")
    assert node.ctl("schedules", "update", f"odd-{seed}", "--jitter", "1s").code == 0
    press(page, "Run now…")
    confirm(page, "Run now")
    wait_for_value(node, key, document.encode())

    auth(page, node, "sql")
    number = rng.choice(["9007199254740993", "0.12345678901234567890"])
    exact = f"cast('{number}' as decimal(38, {len(number.partition('.')[2])}))"
    where = f"service_key = {literal(key)}"
    sql = f"select service_key as key, value_utf8 as value, {exact} as n from state where {where}"
    assert table_of(page, sql)[1] == [key, document, number]
    found = json.loads(download(page, "JSON"), parse_float=str, parse_int=str)
    assert found == [{"key": key, "value": document, "n": number}]
