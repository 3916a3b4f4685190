"""Read the settings profiles and users of a configuration (UsersConfigAccessStorage.cpp)."""

from __future__ import annotations

import re
from dataclasses import replace
from xml.etree.ElementTree import Element

from clickhouse_sim.cluster.config_files import children_of, text_at, text_of
from clickhouse_sim.sql.session.query_settings import amount, canonical_name, checked_settings, setting_type
from replica.api.errors import BadArguments, ClickHouseError
from replica.protocol.configured import DEFAULT_USER, UserProfile


def read_profiles(users: Element, default_profile: str) -> tuple[UserProfile, dict[str, UserProfile]]:
    """Return the default profile, and the profile of each user if any differs from it.

    Raises BadArguments if the default profile or the user `default` cannot be applied.
    """
    children_of(users)
    profiles = {element.tag: element for element in children_of(users.find("profiles"))}
    base = _applied(UserProfile(), default_profile, profiles, ())
    found = {}
    for user in children_of(users.find("users")):
        try:
            found[user.tag] = _of_user(user, base, profiles)
        except BadArguments as problem:
            if user.tag == DEFAULT_USER:
                raise
            found[user.tag] = UserProfile(refusal=f"The user {user.tag} cannot connect. {problem.message}")
    return base, found if any(own != base for own in found.values()) else {}


def named_profiles(users: Element) -> dict[str, UserProfile]:
    """Return what `SET profile` applies for each name: the profile with its parents, without the default one."""
    profiles = {element.tag: element for element in children_of(users.find("profiles"))}
    found = {}
    for name in profiles:
        try:
            found[name] = _applied(UserProfile(), name, profiles, ())
        except BadArguments as problem:
            found[name] = UserProfile(refusal=problem.message)
    return found


def _of_user(user: Element, base: UserProfile, profiles: dict[str, Element]) -> UserProfile:
    """Passwords, networks, grants and quotas have no effect, as those of CREATE USER."""
    children_of(user)
    if user.find("databases/*/*/filter") is not None:
        raise BadArguments(f"The row policy <filter> of the user {user.tag} is not supported: remove it")
    name = text_at(user, "profile")
    profile = _applied(base, name, profiles, ()) if name else base
    return replace(profile, database=text_at(user, "default_database", "default"))


def _applied(profile: UserProfile, name: str, profiles: dict[str, Element], trail: tuple[str, ...]) -> UserProfile:
    """Apply a profile's elements in order. A parent is applied where `<profile>` names it."""
    if name in trail or (name not in profiles and name == "default"):
        return profile
    if name not in profiles:
        raise BadArguments(
            f"The profile {name} is not in these files: add the file that defines it, such as users.xml"
        )
    for element in children_of(profiles[name]):
        if element.tag == "profile":
            profile = _applied(profile, text_of(element), profiles, (*trail, name))
            continue
        try:
            if element.tag == "constraints":
                for constraint in children_of(element):
                    profile = _constrained(profile, constraint)
            else:
                profile = replace(profile, settings={**profile.settings, **_setting(element)})
        except ClickHouseError as problem:
            raise BadArguments(f"In the profile {name}: {problem.message}") from None
    return profile


def _setting(element: Element) -> dict[str, str]:
    return checked_settings({element.tag: as_in_sql(text_of(element), setting_type(element.tag))})


def as_in_sql(text: str, type_name: str) -> str:
    """Return the value of a setting as a statement would give it: a switch as 0 or 1, and a size without a suffix."""
    if type_name == "Bool":
        return {"false": "0", "true": "1"}.get(text.lower(), text)
    is_size = "Int" in type_name and re.fullmatch("[0-9]{1,6}[kKMGT]i?", text)
    return str(int(amount(text))) if is_size else text


def _constrained(profile: UserProfile, constraint: Element) -> UserProfile:
    name = canonical_name(constraint.tag)
    for rule in children_of(constraint):
        if rule.tag in ("min", "max"):
            checked_settings({name: as_in_sql(text_of(rule), setting_type(name))})
        if rule.tag == "min":
            profile = replace(profile, minimum={**profile.minimum, name: text_of(rule)})
        elif rule.tag == "max":
            profile = replace(profile, maximum={**profile.maximum, name: text_of(rule)})
        elif rule.tag in ("readonly", "const"):
            profile = replace(profile, constant=tuple(sorted({*profile.constant, name})))
        elif rule.tag == "changeable_in_readonly":
            profile = replace(profile, changeable_in_readonly=tuple(sorted({*profile.changeable_in_readonly, name})))
            profile = replace(profile, constant=tuple(other for other in profile.constant if other != name))
        else:
            raise BadArguments(f"The constraint <{rule.tag}> of {name} is not supported: remove it")
    return profile
