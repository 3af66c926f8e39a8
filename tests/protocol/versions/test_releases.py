"""The versions of connected applications in the registry, and who owns a service."""

from __future__ import annotations

from dataclasses import replace
from itertools import count

import pytest

from restate_node.protocol.schema_registration import RegistrationResult, RejectionKind, without
from restate_node.protocol.versions.application import (
    ORDER_KEY,
    application_named,
    dropped_handlers,
    has_same_source,
    served_elsewhere,
    unchecked_services,
    uri_of,
)
from restate_node.protocol.versions.availability import ANY
from restate_node.protocol.versions.releases import (
    WorkerRegistration,
    admit,
    checked,
    pin,
    replace_code,
    route,
    use,
)
from restate_node.types.execution.schema import Schema, Service
from restate_node.types.execution.targets import ServiceType
from restate_node.types.workers.embedding import APPLICATION_URI
from tests.protocol.test_schema_registration import EMPTY, deployment, refused, registered, service

_numbers = count(100)


def offered(schema: Schema, version: str, *services: Service, busy: bool = False, **who: object):
    registration = WorkerRegistration(**{"application": "shop", "version": version, **who})
    found = deployment(next(_numbers), *services, uri=uri_of(registration.application, version))
    return admit(schema, found, registration, served={"S"} if busy else {"Other"})


def after(schema: Schema, *versions: str) -> Schema:
    for version in versions:
        schema = offered(schema, version).schema
    return schema


def latest(schema: Schema) -> str:
    return schema.latest_deployment("S").uri


def test_the_first_registration_orders_the_versions() -> None:
    """Goal: an old worker takes no new calls. How: it returns, also after its removal."""
    schema = after(EMPTY, "v1", "feature/x")
    assert offered(schema, "v1").schema is schema
    old = application_named(schema, "shop").versions["v1"]
    assert latest(after(without(schema, {old.id}), "v1")) == "connect://shop/feature%2Fx"


def test_going_back() -> None:
    """Goal: new calls follow, and a later release still wins. How: promote the first of two."""
    schema = after(EMPTY, "v1", "v2")
    fallen = route(schema, application_named(schema, "shop"), ANY, "v1").schema
    for back, order in (
        (fallen, ("v1", "v2")),
        (use(schema, "shop", "v1", {}).schema, ("v2", "v1")),
    ):
        assert latest(after(back, "v2")) == "connect://shop/v1"
        assert application_named(back, "shop").history.order == order
        assert latest(after(back, "v3")) == "connect://shop/v3"


def test_one_version_has_one_set_of_handlers() -> None:
    """Goal: no attempt goes to a worker that lacks its handler. How: one more handler under the
    same version, beside a running worker and alone.
    """
    schema, changed = after(EMPTY, "v1"), service("S", "h", "new")
    assert "a version of its own" in refused(
        offered(schema, "v1", changed, busy=True), RejectionKind.BUSY
    )
    alone = offered(schema, "v1", changed, service("Added", "h"))
    assert set(alone.schema.service("S").handlers) == {"h", "new"}
    assert unchecked_services(alone.deployment) == {"S"}
    again = offered(checked(alone.schema, alone.deployment, {"S"}).schema, "v1")
    assert unchecked_services(again.deployment) == {"S", "Added"}


def test_accepted_calls_of_a_dropped_handler_go_to_its_last_version() -> None:
    """Goal: only with workers, whose releases need no operator. How: both kinds of deployment."""
    schema, wide = EMPTY, service("S", "h", "old")
    for version, served in (("v1", wide), ("v2", wide), ("v3", service("S", "h"))):
        schema = offered(schema, version, served).schema
    assert [schema.deployment_for("S", name).uri[-2:] for name in ("h", "old", "x")] == [
        "v3",
        "v2",
        "v3",
    ]
    assert schema.handler("S", "old") is None
    dropped = [dropped_handlers(schema, one) for one in schema.deployments.values()]
    assert dropped == [{}, {"S/old": "connect://shop/v3"}, {}]
    by_hand = registered(registered(EMPTY, deployment(1, wide)).schema, deployment(2)).schema
    assert by_hand.deployment_for("S", "old") is by_hand.latest_deployment("S")
    assert dropped_handlers(by_hand, by_hand.deployments["dp_11"]) == {}


def test_no_worker_takes_over_a_service() -> None:
    """Goal: only with consent, and never from an application. How: both kinds of owner."""
    granted = frozenset({"S"})
    of_http = registered(EMPTY, deployment(1)).schema
    assert "serve:shop/S" in refused(offered(of_http, "v1"), RejectionKind.CONFLICT)
    assert latest(offered(of_http, "v1", granted=granted).schema) == "connect://shop/v1"
    other = offered(after(EMPTY, "v1"), "v1", application="other", granted=granted)
    assert "belongs to the application shop" in refused(other, RejectionKind.CONFLICT)


def test_a_registered_version_takes_no_service_back() -> None:
    """Goal: an HTTP deployment keeps what an operator gave it. How: a rollback, and a worker that
    returns with changed handlers.
    """
    schema = registered(after(EMPTY, "v1", "v2"), deployment(1)).schema
    back = route(schema, application_named(schema, "shop"), ANY, "v1")
    for outcome in (back, offered(schema, "v2", service("S", "h", "new"))):
        assert served_elsewhere(outcome.schema, outcome.deployment) == {"S": "dp_11"}
    assert latest(offered(schema, "v3", granted=frozenset({"S"})).schema) == "connect://shop/v3"


def test_one_version_has_one_address() -> None:
    """Goal: a tunnel does not move the deployment of links. How: both choose one version."""
    found = deployment(1, uri="connect://v1")
    outcome = admit(after(EMPTY, "v1"), found, WorkerRegistration("shop", "v1"), served=set())
    assert "choose another name" in refused(outcome, RejectionKind.CONFLICT)


def test_registering_by_hand_changes_nothing() -> None:
    """Goal: the SDKs tell people to do it. How: with force, for an old version."""
    schema = after(EMPTY, "v1", "v2")
    assert registered(schema, deployment(1, uri="connect://shop/v1"), force=True).schema is schema


def test_the_first_worker_continues_an_embedded_application() -> None:
    """Goal: its open invocations go on. How: the deployment keeps its id."""
    grown = offered(registered(EMPTY, deployment(1, uri=APPLICATION_URI)).schema, "v1")
    assert isinstance(grown, RegistrationResult) and list(grown.schema.deployments) == ["dp_11"]
    assert latest(grown.schema) == "connect://shop/v1"


def test_a_pin_outlasts_releases() -> None:
    """Goal: they keep their place in the order. How: pin twice, release, unpin."""
    pinned = pin(after(EMPTY, "v1", "v2"), "shop", "v1").schema
    assert pin(pinned, "shop", "v1").schema is pinned
    schema = after(pinned, "v3")
    assert latest(schema) == "connect://shop/v1"
    assert "is pinned" in refused(use(schema, "shop", "v3", {}), RejectionKind.CONFLICT)
    assert "not registered" in refused(pin(schema, "shop", "v9"), RejectionKind.NOT_FOUND)
    history = application_named(pin(schema, "shop", None).schema, "shop").history
    assert (history.order, history.is_pinned) == (("v1", "v2", "v3"), False)


@pytest.mark.parametrize(
    ("workers", "is_same"),
    [("v1:a v2:a", True), ("v1:a v2:b", False), ("v1: v2:", False), ("v1:a v1:b v1:a v2:a", False)],
)
def test_identical_code(workers: str, is_same: bool) -> None:
    """Goal: only if all workers say so. How: the version and the digest of each."""
    schema = EMPTY
    for word in workers.split():
        schema = offered(schema, word[:2], digest=word[3:]).schema
    assert has_same_source(*schema.deployments.values()) == is_same


@pytest.mark.parametrize(
    ("processes", "services", "unchecked"),
    [
        ("v1:AB v1:A", "AB", ""),
        ("v1:AB v2:A", "A", "A"),
        ("v1:AB v1:A v2:A", "AB", "AB"),
        ("v1:AB v1:A v2:A v3:A", "AB", "AB"),
        ("v1:AB v1:A v2:A v2:AC", "AC", "C"),
        ("v1:A v2:B", "B", "B"),
    ],
)
def test_an_embedded_release(processes: str, services: str, unchecked: str) -> None:
    """Goal: a script that starts first drops no service of the site. How: processes in turn."""
    schema = EMPTY
    for word in processes.split():
        found = deployment(1, *(service(name, "h") for name in word[3:]), uri=APPLICATION_URI)
        done = replace_code(schema, found, word[:2])
        schema = checked(done.schema, done.deployment, set(found.services)).schema
        assert replace_code(schema, found, word[:2]).schema is schema
    assert (schema.service_names(), unchecked_services(done.deployment)) == (
        tuple(services),
        set(unchecked),
    )


def test_a_later_version_does_not_continue_the_embedded_deployment() -> None:
    """Goal: only the first does. How: v1 has another service, and v2 adds the embedded one."""
    embedded = replace_code(EMPTY, deployment(1, uri=APPLICATION_URI), "v0")
    schema = offered(embedded.schema, "v1", service("Other", "h")).schema
    assert offered(schema, "v2").deployment.id != embedded.deployment.id


def test_one_address_has_one_application() -> None:
    """Goal: no tunnel gets another's calls. How: two applications choose one name for theirs."""
    first, second = (deployment(at, service(f"S{at}"), uri="connect://v1") for at in (1, 2))
    schema = admit(EMPTY, first, WorkerRegistration("shop", "v1"), served=set()).schema
    outcome = admit(schema, second, WorkerRegistration("other", "v1"), served=set())
    assert "belongs to the application shop" in refused(outcome, RejectionKind.CONFLICT)


def test_metadata_makes_no_version() -> None:
    """Goal: only workers do. How: an HTTP deployment has the metadata of one."""
    copy = replace(deployment(1), metadata=offered(EMPTY, "v1").deployment.metadata)
    assert application_named(registered(EMPTY, copy).schema, "shop") is None


def test_a_release_keeps_the_type_of_a_service() -> None:
    """Goal: as for HTTP deployments. How: a service becomes a virtual object."""
    outcome = offered(after(EMPTY, "v1"), "v2", service(kind=ServiceType.VIRTUAL_OBJECT))
    assert "type" in refused(outcome, RejectionKind.CONFLICT, "META0006")


def test_a_second_program_takes_over_what_its_token_grants() -> None:
    """Goal: as the first would. How: it adds a service of an HTTP deployment to its version."""
    schema = offered(registered(EMPTY, deployment(1)).schema, "v1", service("Other")).schema
    assert latest(offered(schema, "v1", granted=frozenset({"S"})).schema) == "connect://shop/v1"


def test_only_the_current_version_has_the_history_and_all_new_calls() -> None:
    """Goal: the registry grows linearly, and an old worker learns why it idles. How: a release."""
    shop = application_named(after(EMPTY, "v1", "v2"), "shop")
    assert [ORDER_KEY in one.metadata for one in shop.versions.values()] == [False, True]
    assert "the newer v2" in shop.why_no_new_calls("v1") and not shop.why_no_new_calls("v2")


def test_a_check_counts_only_for_the_code_that_it_has_checked() -> None:
    """Goal: no code runs unchecked. How: the next release, or a removal, comes during a check."""
    found = deployment(1, uri=APPLICATION_URI)
    second = replace_code(replace_code(EMPTY, found, "v1").schema, found, "v2")
    for schema in (replace_code(second.schema, found, "v3").schema, EMPTY):
        assert checked(schema, second.deployment, {"S"}).schema is schema


def test_an_embedded_script_registers_no_service_again() -> None:
    """Goal: that would reset an operator's options. How: it has a part of the site's services."""
    site = deployment(1, service("A"), service("B"), uri=APPLICATION_URI)
    before = replace_code(EMPTY, site, "v1")
    script = replace_code(before.schema, deployment(2, service("A"), uri=APPLICATION_URI), "v1")
    assert script.deployment.services == before.deployment.services
