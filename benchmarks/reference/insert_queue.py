"""Give the server its queue of asynchronous inserts (ClickHouse: AsynchronousInsertQueue.cpp).

The library has the code that groups inserts, chooses their deadline, deduplicates and flushes them. The linker
dropped the two functions that only clickhouse-server reaches: the constructor, and the thread that flushes a batch
at its deadline. This module does their work on the same C++ objects. The offsets were read from `flushAll`
("Requested to flush asynchronous insert queue") and `pushDataChunk` ("Have {} pending inserts"); `patches.patch`
checks the build.
"""

from __future__ import annotations

import ctypes
import struct
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager

from benchmarks.reference.patches import address_of, short_string

# A server's async_insert_threads, async_insert_busy_timeout_min_ms and async_insert_poll_timeout_ms.
_THREADS, _FIRST_TIMEOUT_MS, _POLL_SECONDS = 16, 50, 0.01

# In the library.
_GLOBAL_CONTEXT = 0x22861400
_GET_CONTEXT, _GET_LOGGER, _MAKE_POOL = 0x157E7500, 0xEDD2500, 0xEEE4000
_COPY_KEY, _DESTROY_KEY, _SCHEDULE = 0x1574B200, 0x15755C40, 0x1574FFC0
_ERASE_BATCH, _ERASE_INDEX_NODE = 0x15765A80, 0x118B9E40
_POOL_METRICS = (182, 183, 184)  # AsynchronousInsertThreads, ...Active and ...Scheduled
_QUEUE_IN_CONTEXT = 0x1358

# The queue.
_QUEUE_BYTES = 0x1D8
_POOL_SIZE, _SHARDS, _HISTORIES, _FLUSH_STOPPED, _POOL, _LOGGER = 0x10, 0x20, 0x38, 0x51, 0x80, 0x1C8
_HISTORY_BYTES = 0x30

# A shard starts with its mutex. It has a std::map of batches by deadline, indexed by a std::unordered_map.
_SHARD_BYTES = 0xB8
_CONDITION, _BATCHES, _BATCHES_END, _TIMEOUT = 0x28, 0x60, 0x68, 0xB0
_INDEX, _FIRST_INDEX_NODE, _INDEX_LOAD_FACTOR = 0x78, 0x88, 0x98
_DEADLINE, _KEY, _DATA = 0x20, 0x28, 0x140  # in a node of the map
_INDEXED_BATCH = 0x20  # in a node of the index

_libc = ctypes.CDLL(None)
_libc.calloc.restype = ctypes.c_size_t


class _SharedPointer(ctypes.Structure):
    _fields_ = (("object", ctypes.c_size_t), ("counts", ctypes.c_size_t))


def start() -> None:
    """Wait for the engine's global context, and put a running queue into it."""
    pointer = address_of(_GLOBAL_CONTEXT)
    while not (_read(pointer) and _read(pointer + 8)):
        time.sleep(0.005)
    context = _SharedPointer.from_address(pointer)
    queue = _make_queue(context)
    for number in range(_THREADS):
        threading.Thread(target=_flush_at_deadlines, args=(queue, number), daemon=True).start()
    _write(_read(context.object) + _QUEUE_IN_CONTEXT, queue)


def _make_queue(context: _SharedPointer) -> int:
    """Return the address of an empty queue, which is never freed. Zeros are valid in every field that is not set."""
    queue = _libc.calloc(1, _QUEUE_BYTES)
    _write(queue, context.object, context.counts)
    _write(queue + _POOL_SIZE, _THREADS)
    for field, size in ((_SHARDS, _SHARD_BYTES), (_HISTORIES, _HISTORY_BYTES)):
        first = _libc.calloc(_THREADS, size)
        end = first + _THREADS * size
        _write(queue + field, first, end, end)
    for number in range(_THREADS):
        shard = _shard(queue, number)
        _write(shard + _BATCHES, shard + _BATCHES_END)
        _write(shard + _TIMEOUT, _FIRST_TIMEOUT_MS)
        ctypes.c_float.from_address(shard + _INDEX_LOAD_FACTOR).value = 1.0
    _call(_MAKE_POOL, queue + _POOL, *_POOL_METRICS, _THREADS)
    name = ctypes.create_string_buffer(short_string(b"AsyncInsertQueue"))
    logger = _call(_GET_LOGGER, ctypes.addressof(name))
    _write(queue + _LOGGER, logger.object, logger.counts)
    return int(queue)


def _flush_at_deadlines(queue: int, number: int) -> None:
    shard = _shard(queue, number)
    key_buffer = ctypes.create_string_buffer(_DATA - _KEY)
    key = ctypes.addressof(key_buffer)
    while True:
        with _locked(shard):
            while _read(shard + _BATCHES) == shard + _BATCHES_END:
                _libc.pthread_cond_wait(ctypes.c_void_p(shard + _CONDITION), ctypes.c_void_p(shard))
            batch = _read(shard + _BATCHES)
            is_stopped = ctypes.c_bool.from_address(queue + _FLUSH_STOPPED).value
            is_due = not is_stopped and _read(batch + _DEADLINE) <= time.monotonic_ns()
            if is_due:
                _call(_COPY_KEY, key, batch + _KEY)
                data = _take_data(shard, batch)
        if is_due:
            context = _call(_GET_CONTEXT, queue)
            _call(_SCHEDULE, queue, key, data, context.object, context.counts, number, 0, 0)  # 0, 0: no thread group
            _call(_DESTROY_KEY, key)
        else:
            time.sleep(_POLL_SECONDS)


def _take_data(shard: int, batch: int) -> int:
    """Remove a batch from its shard, and return its inserts."""
    node = _read(shard + _FIRST_INDEX_NODE)
    while _read(node + _INDEXED_BATCH) != batch:
        node = _read(node)
    _call(_ERASE_INDEX_NODE, shard + _INDEX, node)
    data = _read(batch + _DATA)
    _write(batch + _DATA, 0)
    _call(_ERASE_BATCH, shard + _BATCHES, batch)
    return data


def _shard(queue: int, number: int) -> int:
    return _read(queue + _SHARDS) + number * _SHARD_BYTES


@contextmanager
def _locked(mutex: int) -> Iterator[None]:
    _libc.pthread_mutex_lock(ctypes.c_void_p(mutex))
    try:
        yield
    finally:
        _libc.pthread_mutex_unlock(ctypes.c_void_p(mutex))


def _call(offset: int, *words: int) -> _SharedPointer:
    """Call a function of the library. The result has a meaning only if that returns a shared pointer."""
    function = ctypes.CFUNCTYPE(_SharedPointer, *[ctypes.c_size_t] * len(words))(address_of(offset))
    result: _SharedPointer = function(*words)
    return result


def _read(address: int) -> int:
    return ctypes.c_size_t.from_address(address).value


def _write(address: int, *words: int) -> None:
    ctypes.memmove(address, struct.pack(f"<{len(words)}Q", *words), 8 * len(words))
