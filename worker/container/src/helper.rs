//! What has to happen in a process of its own, since it enters namespaces: the embedding program is started again for it.

use crate::{
    IdMap,
    ids::{self, VERB},
    remove, shelf,
};
use std::{
    io::{self, Read as _},
    path::Path,
    process::{Command, ExitCode},
};

/// The command that keeps the container of the blueprint in a file. It begins once a byte has come on its standard input, which then is the
/// container's; so are its outputs, on which it also says why it has ended.
pub fn keeper(blueprint: &Path) -> Command {
    let mut command = Command::new("/proc/self/exe");
    command.args([VERB, "keep"]).arg(blueprint).env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
    command
}

/// Does what the arguments behind [`VERB`] say.
///
/// # Errors
/// What failed, for people.
pub fn run() -> io::Result<ExitCode> {
    let args: Vec<String> = std::env::args_os().skip(2).map(|arg| arg.to_string_lossy().into_owned()).collect();
    let enter = |map: &str| serde_json::from_str::<IdMap>(map)?.enter();
    let done = match args.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["keep", blueprint] => return crate::keeper::outside(Path::new(blueprint)),
        ["hold", blueprint] => return crate::keeper::inside(Path::new(blueprint)),
        ["map", process, users, groups] => ids::map_from_outside(process, users, groups),
        ["unpack", map, folder, diff_id, bytes_max] => {
            enter(map).and_then(|()| shelf::unpack_input(Path::new(folder), diff_id, bytes_max))
        }
        ["remove", map, folder] => enter(map).and_then(|()| remove::remove_own(Path::new(folder))),
        ["wait"] => io::stdin().read_to_end(&mut Vec::new()).map(drop),
        _ => Err(io::Error::other("this verb is for workers")),
    };
    done.map(|()| ExitCode::SUCCESS)
}
