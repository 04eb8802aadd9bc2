//! The reserve contract's interface, and a client of an EVM chain's node.
