"""The checks of soak.py that concern the ledger's money: it is conserved, and honest providers lose none of it."""

from decimal import Decimal

from soak_cluster import Cluster, CommandError, Node
from soak_findings import Figure, Findings

# A statement shows a decrease with one of these causes as a loss (coordinator/pages/src/flow.rs).
LOSSES = {"dispute_cost", "pay_returned", "slash"}
EARNINGS = {"earn", "pay_rent", "pay_training", "pay_verification"}


def check_conservation(cluster: Cluster, findings: Findings) -> Decimal:
    """Compares the sum of all accounts with the money that the ledger has minted and burned, and returns that sum."""
    ledger = cluster.run("account list", key="first")
    supply = sum((Decimal(account["balance"]) + Decimal(account["held"]) for account in ledger["accounts"]), Decimal(0))
    if supply != (minted := Decimal(ledger["minted"]) - Decimal(ledger["burned"])):
        findings.violation(f"the accounts have {supply} MAI, and the ledger has minted {minted} MAI net", Figure.MONEY, abs(supply - minted))
    # The audit replays the whole log, and checks the signatures, the state roots and that money is conserved.
    try:
        cluster.run("audit --from genesis", *(["--chain-url", cluster.chain.url] if cluster.chain else []), key="payer")
    except CommandError as error:
        findings.violation(str(error))
    return supply


def earnings_and_losses(cluster: Cluster, node: Node) -> tuple[Decimal, Decimal]:
    """Returns the sums that a machine's owner has earned and lost, in MAI. Losses include the owner's debt."""
    # A statement is not signed, so the lying coordinator is not asked for it.
    honest = ",".join(f"{of.address}:7600" for of in cluster.coordinators[:-1])
    lines, notes = cluster.run_with_stderr(f"account statement --all --cluster {honest}", key=node.name)
    if "transactions only from log entry" in notes:
        raise CommandError("incomplete_statement", f"the statement of {node.name}: {notes}")
    changes = [(line["cause"], Decimal(line["balance_change"]) + Decimal(line["held_change"])) for line in lines]
    earned = sum((change for cause, change in changes if cause in EARNINGS and change > 0), Decimal(0))
    lost = sum((-change for cause, change in changes if cause in LOSSES and change < 0), Decimal(0))
    return earned, lost + Decimal(cluster.run("account show", key=node.name)["debt"])


def check_providers(cluster: Cluster, findings: Findings, honest: list[Node]) -> dict[str, float]:
    """Checks that no honest provider has lost money, and returns each one's earnings."""
    earnings = {}
    for node in honest:
        earned, lost = earnings_and_losses(cluster, node)
        earnings[node.name] = float(earned)
        if lost:
            findings.violation(f"{node.name} is honest, but its owner has lost {lost} MAI", Figure.PROVIDERS_LOSS, lost)
    if not any(earnings.values()):
        findings.violation("no statement of an honest provider shows any earnings")
    return earnings
