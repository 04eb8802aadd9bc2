//! Every option for a size or a duration takes the same spellings, in every subcommand.

use super::Cli;
use clap::{Arg, Command, CommandFactory as _};

/// Returns each option that has this value name, with the path of its subcommand.
fn options(command: &Command, path: &str, value_name: &str) -> Vec<(String, Arg)> {
    let is_wanted = |option: &&Arg| {
        let names = option.get_value_names().unwrap_or_default();
        names.iter().any(|name| name.as_str() == value_name)
    };
    let own = command.get_arguments().filter(is_wanted);
    let own = own.map(|option| (format!("{path} {}", option.get_id()), option.clone()));
    let below = command.get_subcommands().flat_map(|subcommand| {
        options(subcommand, &format!("{path} {}", subcommand.get_name()), value_name)
    });
    own.chain(below).collect()
}

/// Tries an option's parser alone, so that the subcommand's required arguments need no values.
fn accepts(option: &Arg, text: &str) -> bool {
    let alone = Arg::new("value").value_parser(option.get_value_parser().clone());
    Command::new("matrixai").arg(alone).try_get_matches_from(["matrixai", "--", text]).is_ok()
}

#[test]
fn every_size_and_duration_takes_the_usual_spellings_and_refuses_others() {
    let sizes = (["2GiB", "1.5GiB", "512m", "2 GB"], ["much", "-1", "1,5GiB", "2h"]);
    let times = (["90s", "1.5h", "1h30m", "01:30:00"], ["soon", "-1", "1,5h", "2GiB"]);
    let mut wrong = Vec::new();
    for (value_name, (valid, invalid)) in [("SIZE", sizes), ("TIME", times)] {
        let found = options(&Cli::command(), "matrixai", value_name);
        assert!(found.len() > 5, "only {} options take a {value_name}", found.len());
        for (name, option) in found {
            let refused = valid.into_iter().filter(|text| !accepts(&option, text));
            wrong.extend(refused.map(|text| format!("{name} refuses {text}")));
            let accepted = invalid.into_iter().filter(|text| accepts(&option, text));
            wrong.extend(accepted.map(|text| format!("{name} accepts {text}")));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}
