//! The ways in which an execution ends. Their texts are stable, so they may be stored and compared.

use std::fmt;

/// The end of an execution, on which all hosts agree.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ending {
    /// The program exited with this status. Returning from `_start` gives status 0.
    Exit(u32),
    Trap(TrapKind),
    OutOfFuel,
}

/// The cause of a trap. The numbers are stable and append-only.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TrapKind {
    Unreachable = 1,
    MemoryOutOfBounds = 2,
    TableOutOfBounds = 3,
    NullFunction = 4,
    SignatureMismatch = 5,
    DivisionByZero = 6,
    IntegerOverflow = 7,
    InvalidConversion = 8,
    StackOverflow = 9,
    /// The initial linear memory and the input files exceed the memory limit.
    MemoryLimit = 10,
    OutputLimit = 11,
    /// The interpreter reported an error that is not one of WebAssembly's traps.
    Other = 12,
}

/// A failure that depends on the host. It says nothing about the program and must not be committed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Interrupted {
    #[error("the execution was cancelled")]
    Cancelled,
    #[error("the host could not allocate memory for the program")]
    HostOutOfMemory,
}

impl fmt::Display for Ending {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Exit(status) => write!(formatter, "The program exited with status {status}."),
            Self::Trap(kind) => write!(formatter, "The program trapped: {kind}."),
            Self::OutOfFuel => formatter.write_str("The program ran out of fuel."),
        }
    }
}

impl fmt::Display for TrapKind {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Unreachable => "it aborted or executed an `unreachable` instruction",
            Self::MemoryOutOfBounds => "it accessed memory out of bounds",
            Self::TableOutOfBounds => "it accessed a table out of bounds",
            Self::NullFunction => "it called a null function pointer",
            Self::SignatureMismatch => "it called a function pointer with the wrong signature",
            Self::DivisionByZero => "it divided an integer by zero",
            Self::IntegerOverflow => "an integer division or conversion overflowed",
            Self::InvalidConversion => "it converted a NaN to an integer",
            Self::StackOverflow => "its call stack overflowed",
            Self::MemoryLimit => "its initial memory and input files exceed the memory limit",
            Self::OutputLimit => "it printed more than the output limit allows",
            Self::Other => "the interpreter could not execute it",
        })
    }
}
