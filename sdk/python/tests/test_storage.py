"""Volumes, and the storage that jobs take."""

from pathlib import Path

import pytest
from live import DEADLINE_S

import matrixai
from matrixai import Cluster


def test_a_volume_keeps_a_directory_and_uploads_it_once(cluster: Cluster, tmp_path: Path) -> None:
    (tmp_path / "source/empty").mkdir(parents=True)
    (tmp_path / "source/notes").write_text("kept" * 10_000)
    volume = cluster.create_volume("notes")
    with pytest.raises(matrixai.Refused) as caught:
        cluster.create_volume("notes")
    assert caught.value.code == "volume_exists"
    assert volume.put(tmp_path / "source", "/project") > 40_000
    assert volume.put(tmp_path / "source", "/project") < 1_000, "only the manifest is sent again"
    cluster.volumes()["notes"].get(tmp_path / "back")
    assert (tmp_path / "back/project/notes").read_text() == "kept" * 10_000
    assert (tmp_path / "back/project/empty").is_dir()
    volume.delete()
    assert "notes" not in cluster.volumes()


def test_a_deleted_job_has_no_outputs(cluster: Cluster, tmp_path: Path) -> None:
    job = cluster.submit(["sh", "-c", "head -c 200000 /dev/urandom > out"], keep=["out"], name="stored")
    job.wait(DEADLINE_S)
    item = next(item for item in cluster.storage().items if item.id == job.id)
    assert item.name == "stored" and item.size_bytes >= 200_000 and item.expires is not None
    job.delete()
    with pytest.raises(matrixai.Refused, match="deleted"):
        job.fetch(tmp_path)
