import pytest
from evm import Revm
from world import World, compiled


@pytest.fixture
def world() -> World:
    return World(Revm(), compiled("Reserve.vy"))
