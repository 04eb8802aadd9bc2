import gc

import pytest
from evm import Revm
from world import World, compiled

# The compiler creates many objects, and would spend much of its time in the garbage collector.
gc.set_threshold(200_000)


@pytest.fixture
def world() -> World:
    return World(Revm(), compiled("Reserve.vy"))
