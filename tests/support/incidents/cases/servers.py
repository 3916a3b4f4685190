"""Servers whose memory, resources or connection are at fault."""

import asyncio
from unittest.mock import patch

from replica.api.errors import MemoryLimitExceeded
from replica.replication.log import executor
from replica.replication.operations import merge_parts, mutate_part
from replica.replication.scheduling.postponement import Postponement, Wait
from tests.support.incidents.cases.replicas import NO_METADATA_VERSION
from tests.support.incidents.registry import incident, lacks

NO_MODIFY_SETTING = lacks("MODIFY SETTING")


def on_r2(site, module, name, instead):
    """Replace a function of the model for the table of r2, until that restarts."""
    original, table = getattr(module, name), site.cluster.state("r2")

    def replacement(state, *arguments):
        return instead() if state is table else original(state, *arguments)

    site.stack.enter_context(patch.object(module, name, replacement))


def out_of_memory():
    raise MemoryLimitExceeded("Memory limit (total) exceeded")


@incident("result-on-other-replica", [1, 2], not_on_18=NO_MODIFY_SETTING)
def merge_out_of_memory(site):
    site.filled()
    on_r2(site, merge_parts, "_merge", out_of_memory)
    site.optimize()


@incident("result-on-other-replica", [2], not_on_18=NO_MODIFY_SETTING)
def mutation_out_of_memory(site):
    site.filled()
    on_r2(site, mutate_part, "_mutate", out_of_memory)
    site.sql("r1", "ALTER TABLE t DELETE WHERE k = 1")


@incident("running-too-long", [1, 2], when="If the progress", not_on_18="the test cannot hang a real merge once")
def hanging_merge(site):
    site.filled()
    on_r2(site, merge_parts, "_merge", lambda: asyncio.Event().wait())
    site.optimize()


@incident("alter-order-stale", [1, 2], not_on_18=NO_METADATA_VERSION)
def finished_alter_kept_in_memory(site):
    site.filled()
    site.sql("r1", "ALTER TABLE t ADD COLUMN a UInt8")
    site.settle()
    reason = "Cannot execute alter metadata with version 2 because another alter 1 must be executed before"
    on_r2(site, executor, "why_out_of_sequence", lambda: Postponement(Wait.ALTER, None, reason))
    site.sql("r1", "ALTER TABLE t ADD COLUMN b UInt8", alter_sync=0)


@incident("metadata-version-stale", [1, 2], not_on_18=NO_METADATA_VERSION)
def outdated_metadata_version(site):
    site.filled()
    site.sql("r1", "ALTER TABLE t ADD COLUMN a UInt8")
    site.sql("r1", "ALTER TABLE t ADD COLUMN b UInt8")
    site.settle()
    site.set_znode("replicas/r2/metadata_version", "1")
    site.sql("r2", "SYSTEM RESTART REPLICA t")


@incident("zookeeper-unreachable", [1, 2, 3], not_on_18="the test cannot disconnect one real server")
def cut_off(site):
    site.filled()
    site.cluster.loses = lambda label: label.startswith("r2 ")
    site.repairs["zookeeper-unreachable"] = lambda: setattr(site.cluster, "loses", None)
    site.insert("r1", 3)
