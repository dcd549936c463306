# The build hook generates this module from dkc.h.
from typing import Any

ffi: Any
