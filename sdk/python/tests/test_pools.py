"""Operating, joining and renting from a pool."""

import tempfile
from collections.abc import Iterator
from contextlib import ExitStack
from decimal import Decimal
from pathlib import Path

import pytest
from live import DEADLINE_S, Live, until

import matrixai


@pytest.fixture
def network(monkeypatch: pytest.MonkeyPatch) -> Iterator[Live]:
    """A separate cluster, because accounts that have shared a pool cannot verify each other in later tests."""
    with tempfile.TemporaryDirectory() as home, ExitStack() as children:
        monkeypatch.setenv("XDG_CACHE_HOME", str(Path(home, "cache")))
        monkeypatch.setenv("XDG_CONFIG_HOME", str(Path(home, "config")))
        monkeypatch.delenv("MATRIXAI_TLS_CA", raising=False)
        yield Live(Path(home), children)


def test_a_member_earns_through_a_pool(network: Live) -> None:
    network.measure()
    operator, seller, buyer = (network.cluster(account) for account in ("owner", "seller", "buyer"))
    machine = network.machines["seller"]
    pool = operator.pools.create("lab", price="0.6", fee_percent=2.5, admit="cores >= 1")
    assert (pool.fee_percent, pool.machines, pool.reliability) == (Decimal("2.5"), 0, None)
    assert buyer.pools.all() == [pool]

    seller.pools.join("lab", machine, max_fee_percent=10)
    with pytest.raises(matrixai.Refused) as caught:
        operator.pools.update("lab", price="0.5")
    assert caught.value.code == "pool_terms"
    assert operator.pools.update("lab", fee_percent=10).fee_percent == 10

    assert buyer.map(abs, [-3], budget="0.5", where=pool.query, timeout=DEADLINE_S) == [3]
    until("the rental is paid", lambda: buyer.pools.get("lab").fees >= Decimal("0.001"))
    (member,) = buyer.pools.members("lab")
    assert (member.machine, member.min_price, member.max_fee_percent) == (machine, Decimal("0.6"), Decimal(10))
    assert Decimal("0.001") <= member.fees <= member.income / 10

    seller.pools.leave(machine)
    assert buyer.pools.members("lab") == []
