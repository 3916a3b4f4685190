"""The REFRESH clause of a materialized view."""

from __future__ import annotations

from dataclasses import fields

from clickhouse_sim.sql.text.references import identifier
from replica.api.commands import CreateRefreshableView, CreateView, Interval, Refresh
from replica.api.errors import BadArguments, NotImplementedInModel, UnknownSetting
from replica.definition.sql_engine.syntax import Node, children, copied, name_parts, to_sql

_KEYS = {"type", "children", "schedule_kind", "period", "offset", "spread", "settings", "dependencies", "append"}
_SETTINGS = ("refresh_retries", "refresh_retry_initial_backoff_ms", "refresh_retry_max_backoff_ms")
_LONGEST = Interval(12 * 1000, 1000 * 366 * 86_400)


def with_refresh(view: CreateView, tree: Node) -> CreateView:
    """Return the view of a CREATE statement as a refreshable one, if the statement has REFRESH."""
    if "refresh_strategy" not in tree:
        return view
    return CreateRefreshableView(
        **{each.name: getattr(view, each.name) for each in fields(view)},
        refresh=parse_refresh(tree["refresh_strategy"], view.database),
        empty=bool(tree.get("is_create_empty")),
    )


def parse_refresh(clause: Node, database: str) -> Refresh:
    """Names after DEPENDS ON are in `database` by default. Raises ClickHouseError."""
    if unknown := sorted(key for key in clause.keys() - _KEYS if clause[key]):
        raise NotImplementedInModel(f"REFRESH … {unknown[0].upper()} is not supported: remove it")
    clause, is_every = copied(clause), clause["schedule_kind"] == "EVERY"
    names = []
    for node in children(clause, "dependencies"):
        *given, table = name_parts(node)
        names.append((given[0] if given else database, table))
        node.update(identifier(*names[-1]), type=node["type"])
    period, offset, spread = (_interval(clause.get(key, {})) for key in ("period", "offset", "spread"))
    append = bool(clause.get("append"))
    return Refresh(to_sql(clause), is_every, period, offset, spread, tuple(names), append, **_settings(clause))


def _interval(node: Node) -> Interval:
    interval = Interval(int(node.get("months", 0)), int(node.get("seconds", 0)))
    if interval.months > _LONGEST.months or interval.seconds > _LONGEST.seconds:
        raise BadArguments("An interval of REFRESH can be at most 1000 years")
    return interval


def _settings(clause: Node) -> dict[str, int]:
    settings = {}
    for change in clause.get("settings", {}).get("changes", ()):
        name, text = change["name"], str(change["value"]["value"])
        if name == "all_replicas":  # it matters only in a Replicated database
            continue
        if name not in _SETTINGS:
            raise UnknownSetting(f"Refresh setting {name!r} is unknown or not supported: use {', '.join(_SETTINGS)}")
        digits = text.removeprefix("-") if name == "refresh_retries" else text
        if not digits.isdecimal():
            raise BadArguments(f"Refresh setting {name} must be a number, not {text!r}")
        settings[name] = int(text)
    return settings
