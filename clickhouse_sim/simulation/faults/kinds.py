"""The kinds of faults.

Starting a fault on a replica returns a function that ends it, or None if the fault is not applicable now. That
function may be called at any time, even after other faults on the same replica, and does nothing if the fault has
already ended.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass

from clickhouse_sim.simulation.faults.destruction import Destruction
from clickhouse_sim.simulation.world.events import Kind
from clickhouse_sim.simulation.world.fault_state import ClientBehavior
from clickhouse_sim.simulation.world.network import (
    HEALTHY,
    INSERT_COMMIT,
    MULTI_NAMES,
    PART_COMMIT,
    QUORUM_FAILURE,
    NetworkConditions,
)
from clickhouse_sim.simulation.world.world import COORDINATOR, World
from coordinator.core import requests as ask
from replica.server.service.server import Server
from replica.storage.runtime.environment import Chance, PartFiles

End = Callable[[], None]


@dataclass(frozen=True, slots=True)
class Scene:
    """The target of faults: the replicas `names` of a world, and the behavior of their clients.

    `start` starts a replica again. Data is destroyed only if there is a `destruction` to record it.
    """

    world: World[Server]
    chance: Chance
    names: Sequence[str]
    start: Callable[[str], None]
    client_behavior: ClientBehavior
    destruction: Destruction | None = None

    def note(self, who: str, what: str, kind: Kind) -> None:
        self.world.trace.note(who, what, kind)

    def start_if_down(self, name: str) -> None:
        if name not in self.world.running:
            self.start(name)


@dataclass(frozen=True, slots=True)
class FaultKind:
    """`longest_seconds` is 0 for an instant fault, and None for one that lasts as long as a replica may be down.

    With `alone`, it also applies to a single server without a coordinator.
    """

    name: str
    begin: Callable[[Scene, str], End | None]
    longest_seconds: int | None = 0
    alone: bool = False


def _over() -> None:
    pass


def _lasting(fault: Callable[[Scene, str], Iterator[None]]) -> Callable[[Scene, str], End]:
    """Make a fault from a generator. The fault lasts while the generator is suspended at its one `yield`."""

    def begin(scene: Scene, name: str) -> End:
        steps = fault(scene, name)
        next(steps)
        return lambda: next(steps, None)

    return begin


# --- replicas ------------------------------------------------------------------------------------------------


def _crash(scene: Scene, name: str) -> End | None:
    return _bring_down(scene, name, lose_unsynced=False)


def _lose_power(scene: Scene, name: str) -> End | None:
    return _bring_down(scene, name, lose_unsynced=True)


def _lose_disk(scene: Scene, name: str) -> End | None:
    end = _bring_down(scene, name, lose_unsynced=True)
    if end is not None:
        assert scene.destruction is not None
        scene.destruction.lose_disk(name)
    return end


def _bring_down(scene: Scene, name: str, *, lose_unsynced: bool) -> End | None:
    if name not in scene.world.running:
        return None
    scene.world.crash(name, lose_unsynced=lose_unsynced)
    return lambda: scene.start_if_down(name)


def _lose_writer(scene: Scene, name: str) -> End | None:
    """For a while the replica's new parts cannot be fetched; then it goes down with them."""
    if name not in scene.world.running:
        return None
    return _go_down_alone(scene, name, scene.chance.choose("seconds until a writer is lost", range(1, 10)))


def _leave_alone(scene: Scene, name: str) -> End | None:
    """Other replicas cannot be reached, so entries stay in the queue; then the replica goes down with them."""
    if name not in scene.world.running:
        return None
    return _go_down_alone(scene, name, 10)


_PULLS = ("Create,SetData", "Create,Create,SetData")  # of one entry, of two


@_lasting
def _leave_pull_unanswered(scene: Scene, name: str) -> Iterator[None]:
    """Other replicas cannot be reached, so entries stay in the queue; then one more is copied from the log, and the
    session ends before the replica knows.
    """
    network = scene.world.network
    ends = _cut_from_others(scene, name)
    seconds = scene.chance.choose("seconds until a pull is unanswered", range(1, 6))
    pull = scene.chance.choose("pull that is unanswered", _PULLS)
    losing = asyncio.get_running_loop().call_later(seconds, network.lose_next_reply, name, pull)
    yield
    losing.cancel()
    network.deliver_multis(name)
    for heal in ends:
        heal()


def _cut_from_others(scene: Scene, name: str) -> list[End]:
    return [_cut(scene, name, other, one_way=False) for other in scene.names if other != name]


def _go_down_alone(scene: Scene, name: str, seconds: float) -> End:
    """The replica can reach only the coordinator, and is killed after a delay."""
    ends = _cut_from_others(scene, name)
    going_down = asyncio.get_running_loop().call_later(seconds, lambda: _crash(scene, name))

    def end() -> None:
        going_down.cancel()
        for heal in ends:
            heal()
        scene.start_if_down(name)

    return end


_ANNOUNCEMENT = "Create,SetData"  # is_active, host
_VERDICT_SECONDS = 4.0


def _writer_comes_back(scene: Scene, name: str) -> End | None:
    """For a while no fetch completes; then the replica and its session end.

    It is back when the others have decided to give up what it alone has, but a moment before they are heard, and is
    slow to look what they did.
    """
    if name not in scene.world.running:
        return None
    network, service = scene.world.network, scene.world.service
    others = [other for other in scene.names if other != name]
    ends = [_corrupt_transfers(scene, other) for other in others]

    def go() -> None:
        sessions = service.sessions_of(name)
        _crash(scene, name)
        for session in sessions:
            service.expire(session)
        for other in others:
            network.delay_next_request(other, QUORUM_FAILURE, _VERDICT_SECONDS, come_back)

    def come_back() -> None:
        network.delay_next_request(name, _ANNOUNCEMENT, _VERDICT_SECONDS - 1, be_slow)
        scene.start_if_down(name)

    def be_slow() -> None:
        network.slow_down(name, COORDINATOR, NetworkConditions(slowest_seconds=1.0))

    def end() -> None:
        going.cancel()
        network.heal(name, COORDINATOR)
        for heal in ends:
            heal()
        for each in scene.names:
            network.deliver_multis(each)
        scene.start_if_down(name)

    seconds = scene.chance.choose("seconds until a writer is lost", range(1, 10))
    going = asyncio.get_running_loop().call_later(seconds, go)
    return end


def _pause(scene: Scene, name: str) -> End | None:
    if name not in scene.world.running:
        return None
    scene.world.pause(name)
    return lambda: scene.world.resume(name)


@_lasting
def _slow_down(scene: Scene, name: str) -> Iterator[None]:
    machine_faults = scene.world.machine_faults[name]
    machine_faults.slowdown = scene.chance.choose("slowdown", (3, 30, 300))
    scene.note(name, f"works {machine_faults.slowdown} times as slowly", Kind.SLOW_WORKERS)
    yield
    machine_faults.slowdown = 1
    scene.note(name, "works as fast as before", Kind.HEALS)


# --- disks and clocks ----------------------------------------------------------------------------------------


@_lasting
def fill_disk(scene: Scene, name: str) -> Iterator[None]:
    image = scene.world.images[name]
    image.full = True
    scene.note(name, "has a full disk", Kind.FULL_DISK)
    yield
    image.full = False
    scene.note(name, "has room on its disk", Kind.HEALS)


def _corrupt(scene: Scene, name: str) -> End | None:
    assert scene.destruction is not None
    return _over if scene.destruction.corrupt(name, scene.chance) else None


_SKEWS = tuple(sign * seconds for seconds in (1.0, 60.0, 3600.0, 7 * 86_400.0) for sign in (1, -1))


@_lasting
def _skew_clock(scene: Scene, name: str) -> Iterator[None]:
    clock = scene.world.clocks[name]
    clock.skew_seconds = scene.chance.choose("skew of a clock", _SKEWS)
    scene.note(name, f"has a clock that is {clock.skew_seconds:+.0f} s off", Kind.CLOCK_SKEW)
    yield
    clock.skew_seconds = 0.0
    scene.note(name, "has a correct clock again", Kind.HEALS)


# --- the coordination service ----------------------------------------------------------------------------------


def _expire_session(scene: Scene, name: str) -> End | None:
    sessions = scene.world.service.session_ids()
    if not sessions:
        return None
    scene.world.service.expire(scene.chance.choose("expired session", sessions))
    return _over


@_lasting
def _lag_follower(scene: Scene, name: str) -> Iterator[None]:
    seconds = scene.chance.choose("follower lag", (0.1, 3, 20))
    scene.world.service.set_follower_lag(name, seconds)
    scene.note(name, f"reads from a follower that lags by {seconds} s", Kind.LAGGING_FOLLOWER)
    yield
    scene.world.service.set_follower_lag(name, 0)
    scene.note(name, "reads current data again", Kind.HEALS)


def _restart_coordinator(scene: Scene, name: str) -> End:
    scene.note(COORDINATOR, "restarts", Kind.COORDINATOR_RESTART)
    scene.world.service.restart()
    return _over


def _lose_multi_replies(scene: Scene, name: str) -> End:
    scene.world.network.lose_multi_replies(name)
    return lambda: scene.world.network.deliver_multis(name)


def _lose_multi_requests(scene: Scene, name: str) -> End:
    scene.world.network.lose_multi_requests(name)
    return lambda: scene.world.network.deliver_multis(name)


_MULTIS = tuple(multi for multi in MULTI_NAMES if multi != QUORUM_FAILURE)


def _lose_commit(scene: Scene, name: str) -> End:
    network = scene.world.network
    scene.chance.choose("what is lost of a commit", (network.lose_next_reply, network.lose_next_request))(
        name, INSERT_COMMIT
    )
    return lambda: network.deliver_multis(name)


_LATENESSES = (0.3, 3.0, 8.0, 12.0)  # the last: a session of the same replica is there before the commit comes


def _delay_commit(scene: Scene, name: str) -> End:
    network = scene.world.network
    network.delay_next_request(name, PART_COMMIT, scene.chance.choose("lateness of a commit", _LATENESSES))
    return lambda: network.deliver_multis(name)


def _crash_at_commit(scene: Scene, name: str) -> End:
    lose_unsynced = scene.chance.choose("power loss at a commit", (False, True))

    def crash() -> None:
        _bring_down(scene, name, lose_unsynced=lose_unsynced)

    return _strike_at_commit(scene, name, crash, lambda: scene.start_if_down(name))


def _crash_in_alter(scene: Scene, name: str) -> End:
    """The replica's znodes have the next ALTER, and its catalog does not."""

    def crash() -> None:
        _bring_down(scene, name, lose_unsynced=False)

    return _strike_at_commit(scene, name, crash, lambda: scene.start_if_down(name), "SetData,SetData,SetData")


def _cut_off_at_commit(scene: Scene, name: str) -> End:
    network = scene.world.network
    return _strike_at_commit(
        scene, name, lambda: network.cut(name, COORDINATOR), lambda: network.heal(name, COORDINATOR)
    )


def _strike_at_commit(scene: Scene, name: str, strike: Callable[[], None], end: End, multi: str = PART_COMMIT) -> End:
    """A fault that fires after the next commit is applied and before the replica gets the response."""
    lasting = [True]
    network = scene.world.network
    network.lose_next_reply(name, multi, lambda: strike() if lasting else None)

    def heal() -> None:
        lasting.clear()
        network.deliver_multis(name)
        end()

    return heal


def _lose_one_reply(scene: Scene, name: str) -> End:
    scene.world.network.lose_next_reply(name, scene.chance.choose("multi whose reply is lost", _MULTIS))
    return lambda: scene.world.network.deliver_multis(name)


_ANY_WRITE = "write"


def _time_out_write(scene: Scene, name: str) -> End:
    """Keeper responds to a write with an operation timeout, which does not say whether it was applied."""
    wanted = scene.chance.choose("write that times out", (INSERT_COMMIT, _ANY_WRITE, *_MULTIS))
    is_applied = scene.chance.choose("timed-out write is applied", (False, True))

    def matches(request: ask.Request) -> bool:
        if wanted == _ANY_WRITE:
            return isinstance(request, ask.Multi | ask.Create | ask.Delete | ask.SetData)
        if not isinstance(request, ask.Multi):
            return False
        return ",".join(type(operation).__name__ for operation in request.operations).startswith(wanted)

    scene.world.service.time_out_next(name, matches, is_applied=is_applied)
    when = "after" if is_applied else "without"
    what = f"will time out the next {MULTI_NAMES.get(wanted, wanted)} of {name} {when} applying it"
    scene.note(COORDINATOR, what, Kind.OPERATION_TIMEOUT)

    def end() -> None:
        scene.world.service.cancel_timeout(name)
        scene.note(COORDINATOR, f"responds to the writes of {name} in time", Kind.HEALS)

    return end


# --- the network -----------------------------------------------------------------------------------------------


_ONE_WAY = "one-way network partition"


def _cut_off(scene: Scene, name: str) -> End:
    return _cut(scene, name, COORDINATOR, one_way=False)


def _cut_one_way(scene: Scene, name: str) -> End:
    label = "direction of a network partition"
    one, other = scene.chance.choose(label, ((name, COORDINATOR), (COORDINATOR, name)))
    return _cut(scene, one, other, one_way=True)


def _cut_replicas(scene: Scene, name: str) -> End:
    label = "other side of a network partition"
    other = scene.chance.choose(label, [each for each in scene.names if each != name])
    return _cut(scene, name, other, one_way=scene.chance.choose(_ONE_WAY, (False, True)))


def _cut(scene: Scene, one: str, other: str, *, one_way: bool) -> End:
    scene.world.network.cut(one, other, one_way=one_way)
    return lambda: scene.world.network.heal(one, other)


_CONDITIONS = "network conditions"
_BAD_CONDITIONS = (
    NetworkConditions(slowest_seconds=0.1),
    NetworkConditions(slowest_seconds=1.0),
    NetworkConditions(slowest_seconds=4.0, loss_permille=2),
    NetworkConditions(slowest_seconds=0.1, loss_permille=10),
    NetworkConditions(slowest_seconds=12.0),  # longer than a client waits for an answer: what it sent comes late
)


@_lasting
def _degrade_network(scene: Scene, name: str) -> Iterator[None]:
    network = scene.world.network
    network.conditions = scene.chance.choose(_CONDITIONS, _BAD_CONDITIONS)
    scene.note("network", str(network.conditions), Kind.NETWORK_DELAY)
    yield
    network.conditions = HEALTHY
    scene.note("network", "is back to normal", Kind.HEALS)


def _slow_down_link(scene: Scene, name: str) -> End:
    network = scene.world.network
    other = scene.chance.choose("end of a slow link", [COORDINATOR, *(each for each in scene.names if each != name)])
    network.slow_down(name, other, scene.chance.choose(_CONDITIONS, _BAD_CONDITIONS))
    return lambda: network.heal(name, other)


@_lasting
def _corrupt_transfers(scene: Scene, name: str) -> Iterator[None]:
    machine_faults = scene.world.machine_faults[name]
    machine_faults.corrupt = lambda part: _corrupted(part, scene.chance)
    scene.note(name, "receives corrupted parts", Kind.CORRUPTION)
    yield
    machine_faults.corrupt = None
    scene.note(name, "receives intact parts again", Kind.HEALS)


def _corrupted(part: PartFiles, chance: Chance) -> PartFiles:
    """The part with one bit flipped in one file."""
    label = "file corrupted in transfer"
    corrupted, content = chance.choose(label, [file for file in part.files if file[1]])
    position = chance.choose("byte corrupted in transfer", range(len(content)))
    changed = content[:position] + bytes([content[position] ^ 1]) + content[position + 1 :]
    return PartFiles(
        tuple((name, changed if name == corrupted else old) for name, old in part.files), part.send_seconds
    )


# --- clients -----------------------------------------------------------------------------------------------------


@_lasting
def _shorten_timeout(scene: Scene, name: str) -> Iterator[None]:
    scene.client_behavior.timeout_seconds = scene.chance.choose("client timeout", (1.0, 0.2, 0.05))
    scene.note("clients", f"wait no longer than {scene.client_behavior.timeout_seconds:g} s", Kind.EARLY_RETRIES)
    yield
    scene.client_behavior.timeout_seconds = ClientBehavior().timeout_seconds
    scene.note("clients", "use their normal timeout", Kind.HEALS)


@_lasting
def _hang_up(scene: Scene, name: str) -> Iterator[None]:
    scene.client_behavior.hangs_up = True
    what = "disconnect during requests"
    scene.note("clients", what, Kind.CANCELLED_STATEMENTS)
    yield
    scene.client_behavior.hangs_up = False
    scene.note("clients", "stay connected", Kind.HEALS)


@_lasting
def _send_twice(scene: Scene, name: str) -> Iterator[None]:
    scene.client_behavior.sends_twice = True
    scene.note("clients", "send every insert twice", Kind.SENT_TWICE)
    yield
    scene.client_behavior.sends_twice = False
    scene.note("clients", "send every insert once", Kind.HEALS)


KINDS = (
    FaultKind("crash", _crash, None, alone=True),
    FaultKind("power loss", _lose_power, None, alone=True),
    FaultKind("crash after isolation", _leave_alone, None),
    FaultKind("pause", _pause, 60),
    FaultKind("slow workers", _slow_down, 120, alone=True),
    FaultKind("full disk", fill_disk, 60, alone=True),
    FaultKind("clock skew", _skew_clock, 120, alone=True),
    FaultKind("expired session", _expire_session),
    FaultKind("coordinator restart", _restart_coordinator),
    FaultKind("lagging follower", _lag_follower, 120),
    FaultKind("lost multi replies", _lose_multi_replies, 180),
    FaultKind("lost multi requests", _lose_multi_requests, 180),
    FaultKind("one lost reply", _lose_one_reply, 60),
    FaultKind("lost commit request or reply", _lose_commit, 60),
    FaultKind("delayed commit", _delay_commit, 60),
    FaultKind("crash at a commit", _crash_at_commit, None),
    FaultKind("network partition at a commit", _cut_off_at_commit, 60),
    FaultKind("network partition from the coordinator", _cut_off, 60),
    FaultKind(_ONE_WAY, _cut_one_way, 60),
    FaultKind("network partition between replicas", _cut_replicas, 120),
    FaultKind("network delay and loss", _degrade_network, 60, alone=True),
    FaultKind("slow link", _slow_down_link, 60),
    FaultKind("corruption in transfer", _corrupt_transfers, 60),
    FaultKind("early client retries", _shorten_timeout, 60, alone=True),
    FaultKind("inserts sent twice", _send_twice, 60, alone=True),
    FaultKind("cancelled statements", _hang_up, 30, alone=True),
)
"""What may go wrong anywhere."""

KINDS_ALONE = tuple(kind for kind in KINDS if kind.alone)
"""The faults of a single server without a coordinator."""

DESTRUCTIVE_KINDS = (
    FaultKind("lost disk", _lose_disk, None),
    FaultKind("disk corruption", _corrupt),
)
"""What destroys data, now and then its last copy."""

QUORUM_KINDS = (
    FaultKind("writer crash before replication", _lose_writer, None),
    FaultKind("writer restart during a quorum", _writer_comes_back, 60),
)
"""What makes quorums fail, or nearly: the only holder of a part goes."""

SESSION_KINDS = (
    FaultKind("isolation and lost pull", _leave_pull_unanswered, 60),
    FaultKind("operation timeout", _time_out_write, 60),
    FaultKind("crash in an ALTER", _crash_in_alter, None),
)
"""What ends sessions at a bad moment: only plans that name it have it."""
