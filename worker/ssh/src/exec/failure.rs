//! The failures of valid requests of `exec@matrixai`, and their replies.

use super::message::Message;
use crate::error_text::describe;
use rustix::io::Errno;
use std::{
    ffi::{OsStr, OsString},
    io,
    os::unix::ffi::OsStrExt as _,
};

/// The reason why a valid request has failed.
#[derive(Debug)]
pub(super) enum Failure {
    /// An error of the operating system, with the path that it concerns.
    Os(io::Error, OsString),
    UnsupportedUser(String),
    TooLarge,
}

impl Failure {
    pub(super) fn reply(self) -> Message {
        match self {
            Self::Os(error, path) => {
                let number = error.raw_os_error().unwrap_or(Errno::INVAL.raw_os_error());
                let (number, text) = (number.to_string(), describe(&error));
                vec![b"os_error".into(), number.into(), text.into(), path.as_bytes().into()]
            }
            Self::UnsupportedUser(text) => vec![b"unsupported_user".into(), text.into()],
            Self::TooLarge => vec![b"too_large".into()],
        }
    }
}

/// Returns a function that attributes an error to a path.
pub(super) fn blame(path: &OsStr) -> impl Fn(io::Error) -> Failure {
    move |error| Failure::Os(error, path.to_owned())
}
