"""The settings of a task: its limits and its schedule.

    mail.concurrency, mail.rate                          its rule
    mail.cron, mail.scope, mail.paused, mail.jitter, …   its schedule

The registry has a `Setting` for each one that has a value, or was deleted by hand. A rule or a
schedule that differs from a written `Setting` was changed by an operator, with whatever tool.

During a fallback, the declarations are still those of the owner (`versions.rollback`). The older
version only lowers limits and adds schedules, and neither where an operator has decided.

Used by `settings.changes`, and driven by `roles.admin.releases.declarations`.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from restate_node.protocol.limits.declarations import (
    NO_LIMITS,
    Declaration,
    declarations_of,
    declaring_revision,
    is_fallback,
    is_stored,
    stricter,
)
from restate_node.protocol.limits.rule_book import (
    LimitsUpdate,
    PutRule,
    RuleDoesNotExist,
    RuleMatches,
)
from restate_node.protocol.schedules.cron_dialects import read_spelling
from restate_node.protocol.settings.precedence import after_declaration, set_by_hand
from restate_node.protocol.versions.application import application_named, names_of
from restate_node.types.execution.jobs import DECLARATION_KEY, TASK_KEY, scope_of
from restate_node.types.execution.rules import Limits, Rate, Rule
from restate_node.types.execution.schedule_models import NewSchedule, ScheduleView
from restate_node.types.execution.schema import Schema, Service
from restate_node.types.execution.service_settings import Setting, Settings, Values
from restate_node.types.texts.durations import parse_duration_ms, shown_duration_text

CRON: Final = "cron"
PAUSED: Final = "paused"
OF_RULE: Final = ("concurrency", "rate")
_DEFAULTS: Final[Mapping[str, str | None]] = {
    "scope": None,
    "limit_key": None,
    "start": None,
    "end": None,
    "jitter": "0s",
    "overlap": "skip",
    "catch_up": "last",
}
OF_SCHEDULE: Final = (CRON, PAUSED, "target", "body", *_DEFAULTS)
FIELDS: Final = (*OF_RULE, *OF_SCHEDULE)
_NO_SETTING: Final = Setting()


def task_of(name: str) -> str:
    """The task of a setting's name. Empty for a setting of the service itself."""
    return name.rpartition(".")[0]


def schedule_name(service: str, task: str) -> str:
    return f"tasks.{service}.{task}"


def tasks_of(schema: Schema, service: str) -> list[str]:
    """The tasks that the service has now, or of which it has a setting."""
    named = map(task_of, schema.settings.get(service, ()))
    return sorted({*declarations_of(schema.service(service)), *filter(None, named)})


def values_of(settings: Settings, task: str, fields: Iterable[str]) -> dict[str, str | None]:
    """The values that apply to a task, by field."""
    return {field: settings.get(f"{task}.{field}", _NO_SETTING).value for field in fields}


def is_due(settings: Settings, task: str, fields: Iterable[str]) -> bool:
    """Whether the controller has yet to write one of these fields."""
    return not all(settings.get(f"{task}.{field}", _NO_SETTING).is_written for field in fields)


# ------------------------------------------------------------------------------ the code


@dataclass(frozen=True, slots=True)
class Code:
    """What the registered code says about the tasks of one service."""

    declared: Values
    """The declarations of the owner."""
    wanted: Values
    """The values that apply unless an operator has decided. They differ in a fallback."""
    tasks: frozenset[str]

    @staticmethod
    def of(schema: Schema, service: str) -> Code:
        declared, latest = _declared_by_owner(schema, service), schema.service(service)
        wanted = _in_fallback(schema, service, declared) if is_fallback(schema, service) else None
        owner = None if wanted is None else declaring_revision(schema, service)
        tasks = frozenset(
            {*declarations_of(latest), *declarations_of(owner), *map(task_of, declared)}
        )
        return Code(declared, declared if wanted is None else wanted, tasks)

    def after_change(self, name: str, setting: Setting | None, value: str | None) -> Setting:
        """The setting when an operator has given a rule or a schedule this value."""
        known, wanted = setting or _NO_SETTING, self.wanted.get(name)
        if value == known.value:
            return known
        if value == wanted:
            return Setting(self.declared.get(name), value=value, is_written=known.is_written)
        new = set_by_hand(self.declared.get(name, wanted), value)
        return replace(new, is_written=known.is_written)

    def after_reading(self, name: str, setting: Setting | None, found: str | None) -> Setting:
        """The setting when the controller finds this value in a rule or a schedule."""
        known = setting or _NO_SETTING
        if not known.is_written:
            return known
        # A controller of 0.15.0 resets values, but resumes no schedule, and keeps foreign rules.
        may_be_reset = found is not None or name.rpartition(".")[2] not in (PAUSED, *OF_RULE)
        if known.is_by_hand and may_be_reset and known.value != found == self.wanted.get(name):
            return replace(known, is_written=False)
        return self.after_change(name, known, found)


def _declared_by(service: Service | None) -> dict[str, str]:
    """The values that the tasks of a revision declare, by the names of their settings."""
    return {
        f"{task}.{field}": value
        for task, declared in declarations_of(service).items()
        for field, value in _declared(service.name if service else "", task, declared).items()
        if value is not None
    }


def _declared_by_owner(schema: Schema, service: str) -> dict[str, str]:
    """The declarations that count. A removed owner has left them in the settings."""
    if not is_fallback(schema, service):
        return _declared_by(schema.service(service))
    if (owner := declaring_revision(schema, service)) is not None:
        return _declared_by(owner)
    settings = schema.settings.get(service, {}).items()
    return {name: one.declared for name, one in settings if one.declared and task_of(name)}


def after_code(
    schema: Schema, service: str, settings: Settings, *, are_new_written: bool = False
) -> dict[str, Setting]:
    """The settings of the service's tasks under the registry's present code."""
    latest, code, decided = schema.service(service), Code.of(schema, service), dict[str, Setting]()
    declared, wanted, tasks = code.declared, code.wanted, code.tasks
    for name in sorted({*settings, *wanted}):
        (task, _, field), old = name.rpartition("."), settings.get(name)
        new = after_declaration(old, declared.get(name))
        if not new.is_by_hand:
            # The rule of a task that is gone stays, since an older version may run its backlog.
            if (task not in tasks and field in OF_RULE) or _says_nothing(latest, task):
                continue
            new = replace(new, value=wanted.get(name))
        elif field == CRON and name not in wanted and (new.declared or task not in tasks):
            new = replace(new, value=None)  # A schedule ends with its `cron=`, or with its task.
        is_written = are_new_written if old is None else old.is_written and old.value == new.value
        if (new := replace(new, is_written=is_written)) != _NO_SETTING:
            decided[name] = new
    return {name: _with_schedule(name, one, decided) for name, one in decided.items()}


def _with_schedule(name: str, setting: Setting, settings: Settings) -> Setting:
    """A schedule is created and then paused. In between, it has not been resumed by hand."""
    task, _, field = name.rpartition(".")
    is_waiting = field == PAUSED and is_due(settings, task, [CRON])
    return replace(setting, is_written=False) if is_waiting else setting


def cron_of(declared: Declaration) -> str | None:
    """The times of a task's schedule, in the same spelling as for a stored schedule."""
    if declared.cron is None:
        return None
    with suppress(ValueError):  # The controller reports the mistake, when it writes the schedule.
        cron, every, zone = read_spelling(declared.cron)
        every = every and shown_duration_text(parse_duration_ms(every))
        if None in (zone, declared.time_zone) or zone == declared.time_zone:
            return _times(cron, every, zone or declared.time_zone)
    zone = "" if declared.time_zone is None else f"CRON_TZ={declared.time_zone} "
    return zone + declared.cron


def _declared(service: str, task: str, declared: Declaration) -> Values:
    cron = cron_of(declared)
    scope = scope_of(service, task) if declared.limits and cron is not None else None
    return {**_limit_values(declared.limits or NO_LIMITS), CRON: cron, "scope": scope}


def _says_nothing(service: Service | None, task: str) -> bool:
    """Up to format 9, a worker wrote its rule and its schedule itself."""
    handler = service.handlers.get(task) if service else None
    return bool(handler and handler.metadata.keys() & {TASK_KEY, DECLARATION_KEY} == {TASK_KEY})


def _in_fallback(schema: Schema, service: str, declared: Mapping[str, str]) -> Values:
    """The owner's values, with the lower limits and the further schedules of the older version."""
    wanted, older = dict[str, str | None](declared), schema.service(service)
    adds_schedules = not _may_have_renamed(schema, service)
    for task, own in declarations_of(older).items():
        owners = limits_of({field: declared.get(f"{task}.{field}") for field in OF_RULE})
        values = dict(_limit_values(stricter(owners, own.limits or NO_LIMITS)))
        if adds_schedules and f"{task}.{CRON}" not in declared:
            values = {**_declared(service, task, own), **values}
        wanted |= {f"{task}.{field}": one for field, one in values.items() if one is not None}
    return wanted


def _may_have_renamed(schema: Schema, service: str) -> bool:
    """Whether the application has a schedule that the older version lacks.

    It may be one of that version's under a new name, and both would then run at the same moments.
    """
    older = schema.latest_deployment(service)
    application = application_named(schema, names_of(older)[0])
    assert older is not None and application is not None, "only an application has a fallback"
    for name in application.routes:
        declared = _declared_by_owner(schema, name)
        own = _declared_by(older.services.get(name))
        if any(one.endswith(f".{CRON}") and one not in own for one in declared):
            return True
    return False


# ------------------------------------------------------------------------------ the controller


def after_reading(
    schema: Schema, service: str, rules: Mapping[str, Rule], schedules: Mapping[str, ScheduleView]
) -> dict[str, Setting]:
    """The settings that follow from the present rules, by pattern, and schedules, by task.

    A value without a setting is an operator's, unless former code may have declared it: then the
    controller removes it, but not during a fallback.
    """
    code, settings = Code.of(schema, service), schema.settings.get(service, {})
    falls_back, found = is_fallback(schema, service), dict[str, Setting]()
    may_be_left = falls_back or not is_stored(schema, service)
    for task in sorted({*tasks_of(schema, service), *schedules}):
        rule, view = rules.get(scope_of(service, task)), schedules.get(task)
        values = dict(schedule_values(service, task, view))
        values |= rule_values(rule) if task in code.tasks else {}
        of_code = {*(OF_RULE if rule and rule.description == _mark(service, task) else ())}
        of_code |= {CRON, "scope"} if values.get("target") is None else set[str]()
        for field, value in () if _says_nothing(schema.service(service), task) else values.items():
            name = f"{task}.{field}"
            if name not in settings and value is not None and may_be_left and field in of_code:
                found[name] = Setting(is_written=falls_back)
            else:
                found[name] = code.after_reading(name, settings.get(name), value)
    return found


# ------------------------------------------------------------------------------ rules


def rule_values(rule: Rule | None) -> Values:
    """The values of a rule, by field. A disabled rule has none."""
    return _limit_values(NO_LIMITS if rule is None or rule.disabled else rule.limits)


def limits_of(values: Values) -> Limits:
    concurrency, rate = values["concurrency"], values["rate"]
    return Limits(int(concurrency) if concurrency else None, _rate(rate) if rate else None)


def rule_changes(schema: Schema, service: str, rules: Mapping[str, Rule]) -> list[PutRule]:
    """The changes of rules that are due. `rules` has the present ones, by pattern."""
    settings, tasks = schema.settings.get(service, {}), sorted(Code.of(schema, service).tasks)
    due = (task for task in tasks if is_due(settings, task, OF_RULE))
    puts = (_rule_change(service, one, settings, rules.get(scope_of(service, one))) for one in due)
    return [put for put in puts if put is not None]


def _rule_change(service: str, task: str, settings: Settings, rule: Rule | None) -> PutRule | None:
    """The change that gives a task's rule the values of its settings, unless it changes meanwhile.

    A rule without limits is disabled but kept: it shows that the task's jobs may have its scope.
    """
    values = values_of(settings, task, OF_RULE)
    if values == rule_values(rule):
        return None
    is_by_hand = any(settings.get(f"{task}.{one}", _NO_SETTING).is_by_hand for one in OF_RULE)
    limits = limits_of(values)
    return PutRule(
        scope_of(service, task),
        LimitsUpdate(limits.concurrency, limits.rate),
        rule.description if rule and is_by_hand else _mark(service, task),
        disabled=limits == NO_LIMITS,
        precondition=RuleMatches(rule.version) if rule else RuleDoesNotExist(),
    )


def _mark(service: str, task: str) -> str:
    return f"Declared by the task {service}/{task}."


def _limit_values(limits: Limits) -> Values:
    rate, text = limits.rate, None
    if rate is not None:
        text = f"{rate.count}/{rate.per}" + (f", burst {rate.burst}" if rate.burst > 1 else "")
    return {"concurrency": str(limits.concurrency) if limits.concurrency else None, "rate": text}


def _rate(text: str) -> Rate:
    rate, _, burst = text.partition(", burst ")
    count, _, per = rate.partition("/")
    return msgspec.convert({"count": int(count), "per": per, "burst": int(burst or 1)}, Rate)


# ------------------------------------------------------------------------------ schedules


def schedule_values(service: str, task: str, view: ScheduleView | None) -> Values:
    """The values of a schedule, by field. Those that a declared one has anyway are None."""
    if view is None:
        return {CRON: None}
    texts = {field: msgspec.to_builtins(getattr(view, field)) for field in _DEFAULTS}
    return {
        CRON: _times(view.cron, view.every, view.time_zone),
        PAUSED: "true" if view.status == "paused" and view.problem is None else None,
        "target": None if view.target == f"{service}/{task}" else view.target,
        "body": None if view.body is msgspec.UNSET else msgspec.json.encode(view.body).decode(),
        **{field: None if text == _DEFAULTS[field] else text for field, text in texts.items()},
    }


def schedule_changes(schema: Schema, service: str) -> list[tuple[str, Values]]:
    """The tasks whose schedules are due, with their values.

    Those without a schedule come first: a renamed task must not have two for a moment.
    """
    settings = schema.settings.get(service, {})
    due = (task for task in tasks_of(schema, service) if is_due(settings, task, OF_SCHEDULE))
    changes = [(task, values_of(settings, task, OF_SCHEDULE)) for task in due]
    return sorted(changes, key=lambda change: change[1][CRON] is not None)


def schedule_of(service: str, task: str, values: Values) -> NewSchedule:
    """The definition of a task's schedule with these values."""
    fields: dict[str, Any] = {one: values[one] for one in (CRON, *_DEFAULTS) if values[one]}
    fields |= {"name": schedule_name(service, task), CRON: values[CRON]}
    new = msgspec.convert(
        {**fields, "target": values["target"] or f"{service}/{task}"}, NewSchedule
    )
    return new if values["body"] is None else replace(new, body=msgspec.Raw(values["body"]))


def _times(cron: str | None, every: str | None, zone: str | None) -> str:
    times = f"@every {every}" if cron is None else cron
    return times if zone in (None, "UTC") else f"CRON_TZ={zone} {times}"
