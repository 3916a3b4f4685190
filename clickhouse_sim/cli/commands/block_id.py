"""The `block-id` command."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from clickhouse_sim.cli.commands.options import file_argument, output_format, reading_from, reading_options
from clickhouse_sim.cli.commands.zookeeper_address import ZooKeeperAddress

if TYPE_CHECKING:
    from clickhouse_sim.cli.output.render import Renderer


class _Macro(click.ParamType[tuple[str, str]]):
    name = "name=value"

    def convert(self, value: str, param: click.Parameter | None, context: click.Context | None) -> tuple[str, str]:
        macro, equals, filling = value.partition("=")
        if not equals or not macro.isidentifier():
            self.fail(f"{value!r} is not name=value, as in shard=01", param, context)
        return macro, filling


@click.command("block-id")
@file_argument
@click.option(
    "--ddl",
    required=True,
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    help="File with the CREATE TABLE statement of the target table.",
)
@reading_options
@click.option("--check", "address", type=ZooKeeperAddress(), help="Look up the ids in this ZooKeeper or Keeper.")
@click.option("--path", metavar="ZNODE", help="The table's znode path. Default: the path in ENGINE.")
@click.option(
    "--macro", "macros", multiple=True, type=_Macro(), help="Value for {name} in the ENGINE path. Repeatable."
)
@output_format
def block_id(
    file: Path,
    ddl: Path,
    token: str,
    address: str | None,
    path: str | None,
    macros: tuple[tuple[str, str], ...],
    renderer: Renderer,
    **reading: Any,
) -> None:
    """Compute a file's deduplication ids without inserting it.

    \b
    chsim block-id flights.csv --ddl flights.sql
    chsim block-id flights.csv --ddl flights.sql --check 127.0.0.1:2181 --macro shard=01

    There is one id per block and partition. The ids match those of `chsim insert` with the same options, and those
    of ClickHouse 26.7 or newer for the same blocks.

    An id includes the block's number. ClickHouse numbers blocks the same way with use_strict_insert_block_limits =
    1 and, for --block-rows N, max_insert_block_size = N, min_insert_block_size_rows = N and
    min_insert_block_size_bytes = 0. Otherwise it numbers the chunks that it reads before joining them, so a file
    with more than 65,409 rows or several row groups or batches may get a higher number.

    --check reports whether the table has each id, in which part and since when. For a one-block file, it also looks
    for the same rows under other block numbers.

    JSON, CSV and TSV output includes each id's identity: the hashed text, made of the data hash or token and the
    block number. Compare identities to see why a retry was not deduplicated.
    """
    from clickhouse_sim.cli.actions.block_id import Check, run_block_id
    from clickhouse_sim.cli.actions.insert import FileInsert

    if address is None and (path or macros):
        raise click.UsageError("--path and --macro require --check HOST:PORT.")
    request = FileInsert("", file, reading_from(**reading), {"insert_deduplication_token": token})
    check = None if address is None else Check(address, path, dict(macros))
    run_block_id(request, ddl, check, renderer)
