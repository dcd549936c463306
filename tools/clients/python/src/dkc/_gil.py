"""Calls functions of libdkc without releasing the GIL.

cffi releases it in every call. Getting it back takes milliseconds while other threads compute, and all threads that
share the client would wait for that. ctypes can keep it, and these functions never wait for the network. The conversion
makes each call a little slower, so only clients that threads share use it.
"""

import ctypes
import functools
import itertools
from collections.abc import Callable, Iterator
from typing import Any

from dkc._header import ffi

ADDRESS = ffi.typeof("uintptr_t")
INTEGERS = {
    "int32_t": ctypes.c_int32,
    "int64_t": ctypes.c_int64,
    "size_t": ctypes.c_size_t,
    "uint32_t": ctypes.c_uint32,
    "uint64_t": ctypes.c_uint64,
}


@functools.cache
def in_ctypes(function: Callable[..., object]) -> Callable[..., int]:
    """The ctypes form of a cffi function, with addresses for pointers."""
    signature = ffi.typeof(function)
    types = (ctypes.c_size_t if c.kind == "pointer" else INTEGERS[c.cname] for c in (signature.result, *signature.args))
    return ctypes.PYFUNCTYPE(*types)(int(ffi.cast(ADDRESS, function)))


@functools.cache
def keeping_gil(function: Callable[..., object]) -> Callable[..., Any]:
    """A function with the same arguments and result as this cffi function."""
    signature, call = ffi.typeof(function), in_ctypes(function)
    # ctypes would silently truncate an integer that does not fit. Storing it with cffi raises OverflowError.
    cells = [None if c.kind == "pointer" else ffi.typeof(ffi.getctype(c, "*")) for c in signature.args]
    returns_pointer = signature.result.kind == "pointer"

    def converting(*arguments: object) -> object:
        pairs = zip(cells, arguments, strict=True)
        result = call(*[ffi.new(cell, value)[0] if cell else int(ffi.cast(ADDRESS, value)) for cell, value in pairs])
        return ffi.cast(signature.result, result) if returns_pointer else result

    return converting


def results_keeping_gil(dkc_next: Callable[..., object], client: object) -> Iterator[Any]:
    """Yields `dkc_next(client, 0)` forever. It runs no bytecode, so a signal handler cannot make it lose a result."""
    addresses = map(in_ctypes(dkc_next), itertools.repeat(int(ffi.cast(ADDRESS, client))), itertools.repeat(0))
    return map(ffi.cast, itertools.repeat(ffi.typeof(dkc_next).result), addresses)
