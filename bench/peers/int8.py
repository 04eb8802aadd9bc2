"""Prints the rate of oneDNN's int8 matrix product (s8 by s8 to s32) in operations per second: int8.py FOLDER_WITH_LIBDNNL

The weights are packed in advance, as in our kernels. The script calls the C interface directly, so nothing else is installed or timed.

The rate is followed by "exact" or "saturated". Without VNNI, oneDNN sums pairs in 16 bits, which is faster but gives wrong results over
the full int8 range (see "Nuances of int8 computations" in its documentation). Our kernels must always be exact."""
import ctypes
import pathlib
import random
import sys
import time

SIDE, SECONDS = 1024, 1.0
# Constants of dnnl_types.h.
S32, S8, ANY, CPU, WEIGHTS_MD, ALLOCATE = 4, 5, 1, 1, 131, ctypes.c_void_p(-1)
SRC, DST, WEIGHTS = 1, 17, 33

library = ctypes.CDLL(str(next(pathlib.Path(sys.argv[1]).rglob("libdnnl.so*"))))
library.dnnl_primitive_desc_query_md.restype = ctypes.c_void_p


class Argument(ctypes.Structure):
    _fields_ = [("which", ctypes.c_int), ("memory", ctypes.c_void_p)]


def make(function: str, *arguments: object) -> ctypes.c_void_p:
    made = ctypes.c_void_p()
    status = getattr(library, function)(ctypes.byref(made), *arguments)
    if status != 0:
        sys.exit(f"{function} failed with status {status}")
    return made


def execute(primitive: ctypes.c_void_p, *memories: tuple[int, ctypes.c_void_p]) -> None:
    arguments = (Argument * len(memories))(*(Argument(*memory) for memory in memories))
    if library.dnnl_primitive_execute(primitive, stream, len(memories), arguments) != 0:
        sys.exit("the matrix product failed")
    library.dnnl_stream_wait(stream)


def signed(data: bytes) -> list[int]:
    return [byte - 256 if byte > 127 else byte for byte in data]


dims, strides = (ctypes.c_int64 * 12)(SIDE, SIDE), (ctypes.c_int64 * 12)(SIDE, 1)
engine = make("dnnl_engine_create", CPU, ctypes.c_size_t(0))
stream = make("dnnl_stream_create", engine, 1)
plain = make("dnnl_memory_desc_create_with_strides", 2, dims, S8, strides)
sums = make("dnnl_memory_desc_create_with_strides", 2, dims, S32, strides)
free = make("dnnl_memory_desc_create_with_tag", 2, dims, S8, ANY)
product = make("dnnl_matmul_primitive_desc_create", engine, plain, free, None, sums, None)
packed = ctypes.c_void_p(library.dnnl_primitive_desc_query_md(product, WEIGHTS_MD, 0))

rows, columns = (random.Random(seed).randbytes(SIDE * SIDE) for seed in (1, 2))
out = (ctypes.c_int32 * (SIDE * SIDE))()
a = make("dnnl_memory_create", plain, engine, rows)
b = make("dnnl_memory_create", plain, engine, columns)
c = make("dnnl_memory_create", sums, engine, out)
weights = make("dnnl_memory_create", packed, engine, ALLOCATE)
reorder = make("dnnl_reorder_primitive_desc_create", plain, engine, packed, engine, None)
execute(make("dnnl_primitive_create", reorder), (SRC, b), (DST, weights))
multiply = make("dnnl_primitive_create", product)

execute(multiply, (SRC, a), (WEIGHTS, weights), (DST, c))
row, column = signed(rows[3 * SIDE : 4 * SIDE]), signed(columns[5::SIDE])
exact = out[3 * SIDE + 5] == sum(x * y for x, y in zip(row, column))
rates: list[float] = []
until = time.monotonic() + SECONDS
while time.monotonic() < until:
    start = time.monotonic()
    execute(multiply, (SRC, a), (WEIGHTS, weights), (DST, c))
    rates.append(2 * SIDE**3 / (time.monotonic() - start))
print(sorted(rates)[len(rates) // 2], "exact" if exact else "saturated")
