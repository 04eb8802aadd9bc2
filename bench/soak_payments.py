"""The pay-ins and withdrawals of soak.py. The users and the check of their accounts are those of reserve_soak.py."""

import subprocess
import threading
from collections import Counter
from decimal import Decimal
from typing import Any

import reserve_soak
from reserve_soak import SETTLE_S, SWEEP_MIN, TOKEN, TRANSFER, Chain, tokens
from soak_cluster import Cluster, until
from soak_findings import Figure, Findings

# Each user starts two processes every few seconds, so more users would take CPU time from the jobs.
USERS = 2


class ContainerNetwork(reserve_soak.Network):
    """Runs the users' commands on the cluster of containers, which has been founded already."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster, self.contract = cluster, cluster.contract

    def attempt(self, line: str, *last: str, key: str = "first") -> subprocess.CompletedProcess[str]:
        return self.cluster.attempt(line, *last, key=key)


class Payments(reserve_soak.Soak):
    def __init__(self, cluster: Cluster, chain: Chain, findings: Findings, seed: int, ended: threading.Event) -> None:
        super().__init__(chain, ContainerNetwork(cluster), seed)
        self.users, self.findings, self.stopping = self.users[:USERS], findings, ended

    def violation(self, text: str) -> None:
        self.findings.violation(text)

    def acknowledged(self) -> list[str]:
        """Returns the receivers of the withdrawals that the ledger has acknowledged."""
        return [receiver for user in self.users for receiver, (_, status) in user.withdrawals.copy().items() if status == 0]

    def settle(self) -> None:
        """Waits until every transfer is finalised, everything that can be swept is credited, and every withdrawal is paid."""
        last = self.chain.block("latest") + 2

        def is_settled() -> bool:
            if self.chain.block("finalized") < last or any(self.chain.balance(user.address) >= SWEEP_MIN for user in self.users):
                return False
            reserve = self.network.run("reserve status")
            return tokens(reserve["balance"]) == self.chain.balance(self.network.contract) and not tokens(reserve["withdrawing"])

        try:
            until("all pay-ins and withdrawals are complete", is_settled, deadline_s=SETTLE_S)
        except TimeoutError as error:
            self.violation(str(error))

    def check_reserve(self, supply: Decimal) -> dict[str, Any]:
        """Compares the contract with the `supply` in all accounts, and each user's account with the token's transfers."""
        reserve, held = self.network.run("reserve status"), Decimal(self.chain.balance(self.network.contract)) / TOKEN
        if reserve["halts"]:
            self.violation(f"the reserve has halted: {reserve['halts']}")
        if held != (owed := supply + Decimal(reserve["withdrawing"])):
            self.findings.violation(f"the reserve contract holds {held} tokens, and the network owes {owed} MAI", Figure.MONEY, abs(held - owed))
        received: Counter[str] = Counter()
        sent: Counter[str] = Counter()
        for log in self.chain.logs(self.chain.token, [TRANSFER]):
            source, target = (f"0x{topic[-40:]}" for topic in log["topics"][1:])
            received[target] += int(log["data"], 16)
            sent[source] += 1
        # `check_user` reports the violations, so only their sizes are added here.
        for user in self.users:
            expected = self.check_user(user, received, sent[user.address])
            self.findings.add(Figure.MONEY, abs(tokens(self.network.run("account show", key=user.name)["balance"]) - expected) / TOKEN)
        self.findings.add(Figure.LOST_COMMANDS, sum(not received[receiver] for receiver in self.acknowledged()))
        return {
            "pay_ins": sum(sent[user.address] for user in self.users),
            "withdrawals": sum(bool(received[receiver]) for user in self.users for receiver in user.withdrawals),
            "exit_statuses_of_withdrawals": Counter(status for user in self.users for _, status in user.withdrawals.values()),
        }
