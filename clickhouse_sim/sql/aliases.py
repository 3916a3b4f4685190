"""What a name means in a SELECT: what the query itself calls so, before a column of its tables.

ClickHouse: QueryAnalyzer.cpp, `tryResolveIdentifier` with `prefer_column_name_to_alias` = 0. An alias holds in every
clause of its SELECT, wherever it is made, and stands for its expression. While that is being resolved the same name
is the column: `SELECT k + 1 AS k FROM t WHERE k > 2` asks whether `t.k + 1 > 2`, in `SELECT w AS k, k AS w FROM t`
each is its own column again. What an alias stands for is found when it is first met, in the order of `_PARTS`, and
then stays. Subqueries have aliases of their own.
"""

from __future__ import annotations

from collections.abc import Iterator

from sqlglot import exp

from clickhouse_sim.sql.column_names import column_name
from clickhouse_sim.sql.functions import is_aggregate
from clickhouse_sim.sql.grammar import CALLS, call_arguments, call_name
from replica.api.errors import IllegalAggregation, MultipleExpressionsForAlias

_PARTS = ("with_", "joins", "expressions", "where", "group", "having", "order", "limit", "offset")
_HINT = "If an alias hides a column, write table.column to refer to the column"


def resolve_aliases(tree: exp.Expr) -> None:
    """Write in the place of every alias what it stands for, and give the columns that have none ClickHouse's names.

    Raises MultipleExpressionsForAlias, and IllegalAggregation for an aggregate that comes, also by its alias, to
    where none may be.
    """
    for select in reversed(list(tree.find_all(exp.Select))):  # those inside of others first
        _Scope(select).resolve()
        _check_aggregates(select)


class _Scope:
    """The aliases of one SELECT."""

    def __init__(self, select: exp.Select) -> None:
        self._select = select
        self._made: dict[str, list[exp.Expr]] = {}
        self._used: set[str] = set()
        """Those that a name stands for, and those of the columns: the others may be made of several expressions."""
        self._values: dict[str, exp.Expr] = {}
        self._replaced: set[str] = set()
        """Names that a `* REPLACE` has given, from there on."""

    def resolve(self) -> None:
        for node in _own_nodes(self._select):
            if _makes_alias(node):
                self._made.setdefault(node.alias, []).append(node.this)
        self._resolve_clauses()
        self._used.update(each.alias for each in self._select.expressions if isinstance(each, exp.Alias))
        for name in self._used & self._made.keys():
            self._check_single(name)
        self._drop_constants()

    def _value(self, name: str, pending: tuple[str, ...]) -> exp.Expr:
        """What the name stands for, with no alias in it. `pending` are the aliases that need it for their own."""
        self._used.add(name)
        if name not in self._values:
            self._values[name] = _typed(self._resolved(self._made[name][0], (*pending, name)))
        return self._values[name].copy()

    def _resolved(self, node: exp.Expr, pending: tuple[str, ...] = ()) -> exp.Expr:
        """A copy without aliases, neither their names nor where they are made."""

        def meaning(each: exp.Expr) -> exp.Expr:
            if _is_query(each):
                return each.copy()  # as it is: what is new here is not looked into
            if _makes_alias(each):
                return exp.Paren(this=self._resolved(each.this, (*pending, each.alias)))
            if _is_name(each) and each.name in self._made and each.name not in pending:
                return exp.Paren(this=self._value(each.name, pending))
            return each

        found = node.transform(meaning)
        return found.unnest() if isinstance(found, exp.Paren) else found

    def _check_single(self, name: str) -> None:
        first, *others = (self._resolved(made, (name,)) for made in self._made[name])
        for other in others:
            if other != first:
                raise MultipleExpressionsForAlias(
                    f"Multiple expressions {column_name(first)} and {column_name(other)} for alias {name}"
                )

    def _resolve_clauses(self) -> None:
        """Each after those from which ClickHouse takes the meaning of its names."""
        select = self._select
        for join in select.args.get("joins") or []:
            if join.args.get("on"):
                join.set("on", self._resolved(join.args["on"]))
        select.set("expressions", [self._projection(each) for each in select.expressions])
        if (where := select.args.get("where")) is not None:
            where.set("this", self._resolved(where.this))
        if (group := select.args.get("group")) is not None:
            group.set("expressions", [_no_position(each, self._resolved(each)) for each in group.expressions])
        if (having := select.args.get("having")) is not None:
            having.set("this", self._resolved(having.this))
        if (order := select.args.get("order")) is not None:
            for ordered in order.expressions:
                ordered.set("this", self._sort_key(ordered.this))
        for clause in ("limit", "offset"):
            if (node := select.args.get(clause)) is not None:
                node.set("expression", self._resolved(node.expression))

    def _projection(self, node: exp.Expr) -> exp.Expr:
        if isinstance(node, exp.Alias):
            again = node.alias in self._replaced
            value = self._value(node.alias, ()) if again else self._resolved(node.this, (node.alias,))
            return exp.alias_(_typed(value), node.alias, quoted=True)
        value = self._resolved(node)
        if (star := _star(value)) is not None:
            self._replace(star)
            return value
        if isinstance(node, exp.Column) and value == node:
            return value
        return exp.alias_(_typed(value), column_name(node), quoted=True)

    def _replace(self, star: exp.Star) -> None:
        """What stands in the place of a column in `* REPLACE` has its name from here on."""
        for each in star.args.get("replace") or []:
            self._values[each.alias] = _typed(each.this)
            self._made.setdefault(each.alias, [each.this])
            self._replaced.add(each.alias)

    def _sort_key(self, written: exp.Expr) -> exp.Expr:
        """A column of the answer by its name, for DISTINCT; anything else so that DuckDB does not take it for one."""
        value = self._resolved(written)
        projected = {each.alias: each.this for each in self._select.expressions if isinstance(each, exp.Alias)}
        if isinstance(written, exp.Column) and not written.table and projected.get(written.name) == value:
            return exp.column(written.name, quoted=True)
        if _is_name(value) and value.name in projected:
            return _no_name(value)
        return _no_position(written, value)

    def _drop_constants(self) -> None:
        """`WITH 5 AS x` has done its part; DuckDB knows tables there only."""
        given = self._select.args.get("with_")
        if given is not None:
            tables = [each for each in given.expressions if not each.args.get("scalar")]
            given.set("expressions", tables)
            if not tables:
                self._select.set("with_", None)


def _own_nodes(select: exp.Select) -> Iterator[exp.Expr]:
    """Those of a SELECT, without what is in its subqueries."""
    for root in _roots(select):
        yield from (node for node in root.walk(prune=_is_query) if not _is_query(node))


def _roots(select: exp.Select) -> Iterator[exp.Expr]:
    for part in _PARTS:
        given = select.args.get(part) or []
        yield from given if isinstance(given, list) else [given]


def _is_query(node: exp.Expr) -> bool:
    return isinstance(node, exp.Query)


def _is_in_star(node: exp.Expr) -> bool:
    """Whether it is part of `* EXCEPT …` or `* REPLACE …`."""
    return isinstance(node.parent, exp.Star)


def _is_name(node: exp.Expr) -> bool:
    """Whether it can be an alias; the columns of `* EXCEPT` are those of the table."""
    return isinstance(node, exp.Column) and not node.table and not _is_in_star(node)


def _makes_alias(node: exp.Expr) -> bool:
    if isinstance(node, exp.CTE):
        return bool(node.args.get("scalar"))
    return isinstance(node, exp.Alias) and not _is_in_star(node)


def _star(node: exp.Expr) -> exp.Star | None:
    """The star of `*` and of `t.*`."""
    star = node.this if isinstance(node, exp.Column) else node
    return star if isinstance(star, exp.Star) else None


def _typed(value: exp.Expr) -> exp.Expr:
    """A comparison has ClickHouse's type, UInt8."""
    if isinstance(value.unnest(), (exp.Predicate, exp.Not, exp.And, exp.Or)):
        return exp.cast(value.copy(), "UTINYINT", dialect="duckdb")
    return value


def _no_position(written: exp.Expr, value: exp.Expr) -> exp.Expr:
    """A number that a name stands for is not the position of a column."""
    if isinstance(value, exp.Literal) and not isinstance(written, exp.Literal):
        return _no_name(value)
    return value


def _no_name(value: exp.Expr) -> exp.Expr:
    """The same value, so that DuckDB takes it for nothing but a value."""
    return exp.Anonymous(this="coalesce", expressions=[value])


# --- aggregates ------------------------------------------------------------------------------------------------


def _check_aggregates(select: exp.Select) -> None:
    for clause, called in (("where", "WHERE"), ("group", "GROUP BY")):
        if (node := select.args.get(clause)) is not None:
            for call in _aggregates(node):
                raise IllegalAggregation(f"Aggregate function {column_name(call)} is found in {called}. {_HINT}")
    for call in [each for root in _roots(select) for each in _aggregates(root)]:
        for inner in [each for argument in call_arguments(call) for each in _aggregates(argument)]:
            raise IllegalAggregation(
                f"Aggregate function {column_name(inner)} is found inside another aggregate function, "
                f"{column_name(call)}. {_HINT}"
            )


def _aggregates(root: exp.Expr) -> Iterator[exp.Expr]:
    for node in root.walk(prune=_is_query):
        if isinstance(node, CALLS) and is_aggregate(call_name(node)) and not isinstance(node.parent, exp.Window):
            yield node
