//! The transaction sender, which submits a backed network's sweeps and withdrawals to its chain.
