"""A real Prometheus that watches the coordinators of soak.py with the unchanged rules of deploy/prometheus/alerts.yml."""

import json
import re
import urllib.parse
import urllib.request
from typing import Any

from soak_cluster import ROOT, Cluster, until

# No fault of the schedule justifies these alerts.
FORBIDDEN = {"MatrixAIRootsDiffer", "MatrixAIMoneyNotConserved", "MatrixAICoordinatorLied", "MatrixAIBlockDisputed", "MatrixAIProofRejected"}


class Alerts:
    def __init__(self, cluster: Cluster) -> None:
        scrape = {
            "job_name": "matrixai-coordinator",
            "scheme": "https",
            "tls_config": {"ca_file": str(cluster.home / "certs/ca.pem")},
            "static_configs": [{"targets": [f"{node.address}:7680" for node in cluster.coordinators]}],
        }
        intervals = {"scrape_interval": "15s", "evaluation_interval": "15s"}
        config = {"global": intervals, "rule_files": [str(ROOT / "deploy/prometheus/alerts.yml")], "scrape_configs": [scrape]}
        (cluster.home / "prometheus.yml").write_text(json.dumps(config))
        cluster.spawn("prometheus", "prometheus", "--config.file=prometheus.yml", "--storage.tsdb.path=metrics", "--web.listen-address=127.0.0.1:0")

        def addresses() -> list[str]:
            return re.findall(r'"Listening on".* address=(\S+)', (cluster.home / "prometheus.txt").read_text())

        until("Prometheus listens", addresses)
        self.address = addresses()[0]

    def query(self, query: str) -> Any:
        url = f"http://{self.address}/api/v1/query?{urllib.parse.urlencode({'query': query})}"
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url) as response:
            return json.load(response)["data"]["result"]

    def labels(self, query: str, label: str) -> set[str]:
        return {series["metric"][label] for series in self.query(query)}

    def record_tiles(self) -> int:
        """Returns the number of sealed tiles, each of which has up to 256 records of retired jobs, offers and rentals."""
        return max((int(series["value"][1]) for series in self.query("max_over_time(matrixai_record_tiles[1y])")), default=0)

    def fired(self) -> set[str]:
        """Returns the names of the alerts that have fired at any time."""
        return self.labels('count_over_time(ALERTS{alertstate="firing"}[1y])', "alertname")

    def scraped(self) -> set[str]:
        """Returns the addresses of the coordinators whose metrics have been read."""
        return self.labels("max_over_time(up[1y]) == 1", "instance")
