//! Tests of step-synchronous training.
