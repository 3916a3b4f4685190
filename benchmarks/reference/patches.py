"""Supply the start-up steps of clickhouse-server that the embedded build leaves out.

Each is a few bytes in this process's memory. The installed library and the replication code are unchanged.
The offsets are those of the x86-64 wheel of chdb-core 26.11.1, and each is found from the text in its comment.
"""

from __future__ import annotations

import ctypes
import functools
import mmap
import struct
from pathlib import Path

import chdb

_VERSION = "26.11.1.1"

# Context::getInterserverIOAddress ("Parameter 'interserver_http(s)_port' required"). The shared context is in r14.
_ADDRESS_READ, _ADDRESS_THROW = 0x156D8E95, 0x156D8F39
_HOST, _PORT, _SCHEME, _CREDENTIALS = 0x1F8, 0x210, 0x218, 0x258
_NO_CREDENTIALS = ctypes.create_string_buffer(256)  # Zeros are an empty user and password.

# attachSystemTablesServer: two jumps on has_zookeeper, before the call that attaches system.zookeeper
# ("exposes data from the Keeper").
_ZOOKEEPER_IF_TRUE, _ZOOKEEPER_IF_FALSE = 0x1239C9C7, 0x1239CA04


def patch(interserver_port: int) -> None:
    """Set the interserver address and attach `system.zookeeper`. Exits if the library is another build."""
    # Where the getter would throw, set the interserver settings and read them again.
    code = _store(_CREDENTIALS, struct.pack("<Q", ctypes.addressof(_NO_CREDENTIALS)))
    code += _store(_SCHEME, short_string(b"http"))
    code += _store(_HOST, short_string(b"127.0.0.1"))
    code += _store(_PORT, struct.pack("<Q", interserver_port))
    code += b"\xe9" + struct.pack("<i", _ADDRESS_READ - (_ADDRESS_THROW + len(code) + 5))  # jmp
    _replace(_ADDRESS_THROW, "bf80010000e89d8c570b", code)
    _replace(_ZOOKEEPER_IF_TRUE, "753d", b"\xeb")  # jmp
    _replace(_ZOOKEEPER_IF_FALSE, "7422", b"\x90\x90")  # nop; nop


def address_of(offset: int) -> int:
    """Return the address in this process of an offset in the library."""
    return _library_start() + offset


@functools.cache
def _library_start() -> int:
    mappings = Path("/proc/self/maps").read_text().splitlines()
    return min(int(line.split("-")[0], 16) for line in mappings if "_chdb.abi3.so" in line)


def short_string(text: bytes) -> bytes:
    return text.ljust(23, b"\0") + bytes([len(text)])  # the layout of libc++


def _store(offset: int, data: bytes) -> bytes:
    """Return `mov rax, word; mov [r14 + offset], rax` for each word that is not zero."""
    words = {offset + start: data[start : start + 8] for start in range(0, len(data), 8)}
    return b"".join(
        b"\x48\xb8" + word + b"\x49\x89\x86" + struct.pack("<i", place) for place, word in words.items() if any(word)
    )


def _replace(offset: int, expected: str, code: bytes) -> None:
    address = address_of(offset)
    if chdb.engine_version != _VERSION or ctypes.string_at(address, len(expected) // 2).hex() != expected:
        raise SystemExit("This needs the x86-64 wheel of chdb-core 26.11.1: run scripts/peers reference.")
    libc, page = ctypes.CDLL(None), ctypes.c_void_p(address & -mmap.PAGESIZE)
    if libc.mprotect(page, 2 * mmap.PAGESIZE, mmap.PROT_READ | mmap.PROT_WRITE | mmap.PROT_EXEC):
        raise SystemExit("The library's code cannot be made writable here.")
    ctypes.memmove(address, code, len(code))
    libc.mprotect(page, 2 * mmap.PAGESIZE, mmap.PROT_READ | mmap.PROT_EXEC)
