//! Tells the user how a long list continues.
//!
//! These messages go to standard error even if it is not a terminal, because a script needs the cursor
//! too, and the JSON form of most lists is an array without a place for it.

use crate::output;
use matrixai_client::{Client, Error, Result, ask};
use matrixai_platform::console::quote;
use matrixai_proto::v1;

/// Decodes the option `--cursor` of a list whose cursors come straight from a coordinator.
pub(super) fn decode(cursor: Option<&str>) -> Result<Vec<u8>> {
    hex::decode(cursor.unwrap_or_default()).map_err(|_| {
        Error::usage("--cursor: a cursor must be copied from the end of the previous page")
    })
}

/// Prints the command for the next page, unless the cursor is empty. `rows` is a plural noun.
pub(super) fn print_next(rows: &str, cursor: &str) {
    let typed = std::env::args_os().skip(1).map(|word| word.to_string_lossy().into_owned());
    print_next_of(typed, rows, cursor);
}

/// Prints the command for the next page like [`print_next`], for a command with these arguments.
pub(super) fn print_next_of(args: impl IntoIterator<Item = String>, rows: &str, cursor: &str) {
    if !cursor.is_empty() {
        output::note(&format!("To list older {rows}, run: {}", with_cursor(args, cursor)));
    }
}

/// Warns that a list may lack old jobs.
pub(super) fn warn_of_lost_records() {
    output::note("warning: the cluster has lost some of its records, so old jobs may be missing");
}

/// Warns that a list of ended offers or agreements may lack old ones. Only a list of jobs reports that
/// records are lost.
pub(super) async fn warn_if_incomplete(client: &Client) {
    let request =
        v1::ListJobsRequest { limit: 1, standing: "done".to_owned(), ..Default::default() };
    if ask!(client, jobs_client::JobsClient.list_jobs, request).is_ok_and(|list| list.is_incomplete)
    {
        output::note(
            "warning: the cluster has lost some of its records, so old rows may be missing",
        );
    }
}

/// Returns a command line whose option `--cursor` has this value.
fn with_cursor(args: impl IntoIterator<Item = String>, cursor: &str) -> String {
    let (mut args, mut words) = (args.into_iter(), vec!["matrixai".to_owned()]);
    while let Some(word) = args.next() {
        if word == "--cursor" {
            args.next();
        } else if word != "--" && !word.starts_with("--cursor=") {
            words.push(quote(&word).into_owned());
        }
    }
    format!("{} --cursor {cursor}", words.join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_command_keeps_the_options_and_replaces_the_cursor() {
        let next = |args: &[&str]| with_cursor(args.iter().map(|&word| word.to_owned()), "0b");
        assert_eq!(
            next(&["ps", "--cursor", "0a", "--name", "my job"]),
            "matrixai ps --name 'my job' --cursor 0b"
        );
        assert_eq!(next(&["job", "list", "--cursor=0a"]), "matrixai job list --cursor 0b");
    }
}
