"""ALTER TABLE … MODIFY SETTING and RESET SETTING: the definition that a table has afterwards.

Such an ALTER is not replicated: every server has its own settings of a table (ClickHouse:
StorageReplicatedMergeTree.cpp, `alter`; MergeTreeData.cpp, `checkAlterIsPossible`).
"""

from __future__ import annotations

from dataclasses import replace

from replica.api.commands import AlterSettings, CreateTable
from replica.api.errors import BadArguments, NotImplementedInModel, ReadonlySetting
from replica.definition.metadata.settings import SETTINGS, MergeTreeSettings, is_table_setting, nearest
from replica.definition.metadata.stored_settings import READONLY, clickhouse_defaults


def altered(definition: CreateTable, command: AlterSettings) -> CreateTable:
    """The definition with the settings that the command asks for; those that stay keep their place.

    Raises UnknownSetting, BadArguments for a value that does not fit and for the reset of a name that is no setting,
    and ReadonlySetting for a change of a setting that is fixed at creation.
    """
    if definition.log_engine:
        raise NotImplementedInModel(f"Storage {definition.log_engine} has no settings to alter")
    before = MergeTreeSettings.from_text(definition.settings)
    # ClickHouse writes index_granularity at CREATE, so later settings follow it.
    settings = {**definition.settings, "index_granularity": str(before.index_granularity), **command.modified}
    after = MergeTreeSettings.from_text(settings)
    for name in command.modified:
        if name in READONLY and settings[name] != definition.settings.get(name, clickhouse_defaults()[name]):
            raise _readonly(name)
        if name in SETTINGS and SETTINGS[name].readonly and getattr(after, name) != getattr(before, name):
            raise _readonly(name)
    for name in command.reset:
        if not is_table_setting(name):
            raise BadArguments(f"Cannot reset setting {name}, which does not exist: {nearest(name)}")
        if name in READONLY or (name in SETTINGS and SETTINGS[name].readonly):
            raise _readonly(name)
        settings.pop(name, None)
    MergeTreeSettings.from_text(settings)
    if list(settings.items())[-1] == ("index_granularity", str(MergeTreeSettings().index_granularity)):
        settings.popitem()  # it is implied there
    return replace(definition, settings=settings)


def _readonly(name: str) -> ReadonlySetting:
    return ReadonlySetting(f"Setting {name} is readonly: it can only be given when the table is created")
