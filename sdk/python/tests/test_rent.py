"""Renting another account's machine."""

from decimal import Decimal

import pytest
from live import DEADLINE_S, Live, until

import matrixai
from matrixai import Cluster


@pytest.fixture(scope="module")
def buyer(live: Live) -> Cluster:
    """An account without machines, on a market with one offer."""
    live.measure()
    live.run("seller", "offer", "make", live.machines["seller"], "--price=0.6")
    return live.cluster("buyer")


def is_clear(live: Live) -> bool:
    return bool(live.run("buyer", "order", "list") == {"orders": [], "agreements": []})


def test_a_rented_machine_works_until_the_block_ends(live: Live, buyer: Cluster) -> None:
    with buyer.rent(price=Decimal("0.7"), total=1, duration="10min") as rent:
        (agreement,) = rent.agreements()
        assert (agreement.machine, agreement.price_per_hour) == (live.machines["seller"], Decimal("0.6"))
        assert not agreement.closed
        assert buyer.map(abs, [-1, -2], timeout=DEADLINE_S) == [1, 2]
    (agreement,) = rent.agreements()
    assert agreement.closed == "buyer"
    assert Decimal("0.01") <= agreement.earned < Decimal("0.1")
    assert is_clear(live)
    rent.end()


def test_an_exception_ends_the_rent(live: Live, buyer: Cluster) -> None:
    with pytest.raises(KeyboardInterrupt), buyer.rent(price="0.7", total="1", wait=DEADLINE_S):
        raise KeyboardInterrupt
    assert is_clear(live)


@pytest.mark.parametrize("wait", [None, 1])
def test_no_machine_is_a_refusal(live: Live, buyer: Cluster, wait: int | None) -> None:
    with pytest.raises(matrixai.Refused), buyer.rent(price="0.1", total="1", wait=wait):
        pytest.fail("nothing is that cheap")
    assert is_clear(live)


def test_a_refusal_has_the_programs_code(buyer: Cluster) -> None:
    with pytest.raises(matrixai.Refused) as caught, buyer.rent(price=1, total=Decimal("1E+3")):
        pytest.fail("the account has 100 MAI")
    assert caught.value.code == "insufficient_funds"


def test_a_budget_rents_for_one_job(live: Live, buyer: Cluster, caplog: pytest.LogCaptureFixture) -> None:
    assert buyer.map(abs, [-3], budget="0.5", timeout=DEADLINE_S) == [3]
    assert "at most 0.5 MAI" in caplog.text
    until("the rent has ended with the job", lambda: is_clear(live))
