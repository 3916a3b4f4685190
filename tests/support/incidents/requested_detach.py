"""Parts that an operator detaches on purpose give no finding."""

from tests.support.incidents.site import Site

STATEMENTS = {"DETACH PART '0_1_1_0'": [1, 3, 11], "DETACH PARTITION 0": [11]}
"""The keys that each leaves in the table."""


def assert_silent(site: Site, statement: str) -> None:
    with site.stack:
        site.create(clauses="PARTITION BY intDiv(k, 10)")
        site.insert("r1", 1, 2, 3, 11)
        site.settle()
        site.sql("r1", f"ALTER TABLE t {statement}")
        site.settle()
        for name in site.running:
            assert site.sql(name, "SELECT name FROM system.detached_parts")
            assert site.keys(name) == STATEMENTS[statement]
        assert site.diagnosis().findings() == []
