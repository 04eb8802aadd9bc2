"""Publishing, buying and using a listing of the catalog."""

from decimal import Decimal
from pathlib import Path

import pytest
from live import DEADLINE_S, Live

import matrixai


def test_a_data_set_is_sold_and_used_by_reference(live: Live, tmp_path: Path) -> None:
    seller, buyer = live.cluster("owner"), live.cluster("buyer")
    (tmp_path / "rows.csv").write_text("a,b\n")
    listing = seller.catalog.publish("data", tmp_path / "rows.csv", name="census", price="0.25", licence="MIT")
    assert (listing.price, listing.price_unit, listing.bytes) == (Decimal("0.25"), "purchase", 4)
    assert (buyer.catalog.all(owner=listing.owner), buyer.catalog.all(kind="model")) == ([listing], [])

    with pytest.raises(matrixai.Refused) as caught:
        buyer.submit(["cat", "census.csv"], inputs=[listing.reference])
    assert caught.value.code == "listing_terms"
    assert buyer.catalog.buy(listing.reference) == listing
    read = seller.map(
        lambda name: Path(name).read_text(), ["census.csv"], inputs=[listing.reference], timeout=DEADLINE_S
    )
    assert read == ["a,b\n"]

    seller.catalog.withdraw("census")
    assert buyer.catalog.get(listing.reference).withdrawn
    assert buyer.catalog.download(listing.reference, tmp_path / "copy.csv").read_text() == "a,b\n"
