"""Builds numpy arrays and torch tensors from untrusted fields. Raw bytes never become an array of pointers."""

import re
import sys
from collections.abc import Iterator
from typing import Any

from ._checks import Tags, exactly, library, shallow
from ._errors import UnsafeResult
from ._remote_values import TENSOR_DTYPES

# A time unit with the multiplier 0 would make numpy divide by zero, which kills the process.
_SIMPLE_DTYPE = re.compile(r"\|O|[<>|]([biufcSUV][0-9]{1,8}|[mM]8(\[([1-9][0-9]{0,8})?[A-Za-z]{1,2}\])?)")
# A description may share its parts, so its size in bytes does not limit the size of the dtype.
_DTYPE_PARTS_MAX = 100_000
_DTYPE_DEPTH_MAX = 32


def array(value: Any, kinds: str | None = None, dimensions: int | None = None) -> Any:
    """Returns a value if it is a plain numpy array, with one of these dtype kinds and this number of dimensions."""
    exactly(library("numpy").ndarray, value)
    if (kinds is not None and value.dtype.kind not in kinds) or dimensions not in (None, value.ndim):
        raise TypeError("an array has the wrong dtype or shape")
    return value


def _dtype(description: Any) -> Any:
    return _parse_dtype(library("numpy"), description, iter(range(_DTYPE_PARTS_MAX)), 0)


def _parse_dtype(numpy: Any, description: Any, budget: Iterator[int], depth: int) -> Any:
    if next(budget, None) is None or depth > _DTYPE_DEPTH_MAX:
        raise UnsafeResult(f"a result has a dtype of more than {_DTYPE_PARTS_MAX} parts or {_DTYPE_DEPTH_MAX} levels")
    if type(description) is str and _SIMPLE_DTYPE.fullmatch(description):
        return numpy.dtype(description)
    match description:
        case ("record", tuple(fields), int(size), bool(is_aligned)):
            names = [exactly(str, name) for name, _, _ in fields]
            formats = [_parse_dtype(numpy, field, budget, depth + 1) for _, field, _ in fields]
            offsets = [exactly(int, offset) for _, _, offset in fields]
            # numpy may add offsets and sizes as 32-bit integers, so its own check is not relied on.
            if any(not 0 <= offset <= size - field.itemsize for offset, field in zip(offsets, formats)):
                raise ValueError("a field lies outside its record")
            layout = {"names": names, "formats": formats, "offsets": offsets, "itemsize": size}
            return numpy.dtype(layout, align=is_aligned)
        case ("subarray", base, tuple(shape)):
            return numpy.dtype((_parse_dtype(numpy, base, budget, depth + 1), _shape(shape)))
        case ("text", ()) if depth == 0:
            return numpy.dtypes.StringDType()
        case ("text", (missing,)) if depth == 0:
            if type(missing) in (type(None), float, str) or missing is getattr(sys.modules.get("pandas"), "NA", None):
                return numpy.dtypes.StringDType(na_object=missing)
    raise UnsafeResult("a result has an array of an unknown dtype")


def _shape(shape: tuple[Any, ...]) -> tuple[int, ...]:
    if any(exactly(int, length) < 0 for length in shape):
        raise ValueError("a shape has a negative length")
    return shape


def _raw_array(description: Any, shape: tuple[Any, ...], data: Any) -> Any:
    numpy, dtype = library("numpy"), _dtype(description)
    if dtype.hasobject or dtype.kind == "T":
        raise UnsafeResult("a result has an array of pointers")
    # A read-only array arrives as `bytes`, and is copied so that every result is writable.
    buffer = bytearray(data) if type(data) is bytes else exactly(bytearray, data)
    flat = numpy.frombuffer(buffer, dtype) if dtype.itemsize else numpy.empty(_shape(shape), dtype)
    _check_code_points(flat)
    return flat.reshape(_shape(shape))


def _check_code_points(values: Any) -> None:
    """Refuses text beyond Unicode's range, from which numpy would build an invalid `str`."""
    dtype = values.dtype
    for name in dtype.names or ():
        _check_code_points(values[name])
    if dtype.kind == "U" and values.nbytes:
        code_points = values.view((dtype.str[0] + "u4", (dtype.itemsize // 4,)))
        if code_points.max() > sys.maxunicode:
            raise ValueError("an array contains an invalid character")


def _object_array(description: Any, shape: tuple[Any, ...], items: list[Any]) -> Any:
    numpy, dtype = library("numpy"), _dtype(description)
    if dtype.kind == "T":
        missing = getattr(dtype, "na_object", "")
        texts = [item if type(item) is str else missing for item in items]
        return numpy.array(texts, dtype).reshape(_shape(shape))
    # Unlike `numpy.array`, `fromiter` does not inspect the items for further dimensions.
    return numpy.fromiter(shallow(items), object, len(items)).reshape(_shape(shape))


def _masked_array(data: Any, mask: Any, fill: Any, is_hard: bool) -> Any:
    numpy = library("numpy")
    if mask is not None and (array(mask).shape, mask.dtype) != (
        array(data).shape,
        numpy.ma.make_mask_descr(data.dtype),
    ):
        raise ValueError("a mask does not match its array")
    if not isinstance(fill, numpy.generic | str | bytes | int | float | None):
        raise TypeError("a fill value is no scalar")
    mask = numpy.ma.nomask if mask is None else mask
    return numpy.ma.MaskedArray(array(data), mask, fill_value=fill, hard_mask=is_hard, shrink=False)


def _tensor_dtype(name: str) -> Any:
    if name not in TENSOR_DTYPES:
        raise UnsafeResult("a result has a tensor of an unknown dtype")
    return getattr(library("torch"), name)


def _tensor(name: str, shape: tuple[Any, ...], data: bytearray, requires_grad: bool, is_parameter: bool) -> Any:
    dtype, torch = _tensor_dtype(name), library("torch")
    if name == "bool" and data.translate(None, b"\0\1"):
        raise ValueError("a tensor contains an invalid truth value")
    # The copy has torch's own alignment and storage, which can be resized and cannot be changed through `data`.
    flat = torch.frombuffer(data, dtype=dtype) if data else torch.empty(0, dtype=dtype, device="cpu")
    tensor = flat.reshape(_shape(shape)).clone()
    return torch.nn.Parameter(tensor, requires_grad) if is_parameter else tensor.requires_grad_(requires_grad)


TAGS: Tags = {
    "dtype": (_dtype, (object,)),
    "numpy type": (lambda description: _dtype(description).type, (str,)),
    "ndarray": (_raw_array, (object, tuple, object)),
    "numpy scalar": (lambda description, data: _raw_array(description, (), data)[()], (object, bytearray)),
    "object array": (_object_array, (object, tuple, list)),
    "transposed": (lambda values: array(values).T, (object,)),
    "recarray": (lambda values: array(values).view(library("numpy").recarray), (object,)),
    "matrix": (lambda values: array(values, None, 2).view(library("numpy").matrix), (object,)),
    "masked": (lambda: library("numpy").ma.masked, ()),
    "masked array": (_masked_array, (object, object, object, bool)),
    "tensor": (_tensor, (str, tuple, bytearray, bool, bool)),
    "torch dtype": (_tensor_dtype, (str,)),
    "torch size": (lambda shape: library("torch").Size(_shape(shape)), (tuple,)),
}
