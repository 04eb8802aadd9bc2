"""Tests that a URL is never taken for a local path."""

import os
from pathlib import Path

import pytest

from matrixai import Cluster, UsageError


@pytest.mark.parametrize("url", ["s3://lab/model", Path("s3://lab/model"), "gs://lab/model"])
def test_an_output_that_is_a_url_is_refused_before_any_work(url: str | Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    cluster = Cluster(program="false")
    with pytest.raises(UsageError, match="is a URL"):
        cluster.train("model", [{"text": "Once"}], url, here=True)
    with pytest.raises(UsageError, match="is a URL"):
        cluster.infer("model", ["prompt"], url, here=True)
    assert os.listdir() == []
