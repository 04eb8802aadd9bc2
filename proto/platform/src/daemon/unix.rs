//! Long-running processes on Linux and macOS.

use std::{
    env,
    fs::File,
    io,
    os::{
        fd::AsFd as _,
        unix::{
            fs::{MetadataExt as _, fchown},
            process::CommandExt as _,
        },
    },
    path::Path,
    process::Command,
};

pub(super) fn restart(variables: &[(&str, &str)]) -> io::Error {
    // The real path gives the process its name, but an upgrade may have removed that file.
    let program = env::current_exe().ok().filter(|path| path.exists());
    let mut arguments = env::args_os();
    Command::new(program.unwrap_or_else(|| "/proc/self/exe".into()))
        .arg0(arguments.next().unwrap_or_default())
        .args(arguments)
        .envs(variables.iter().copied())
        .exec()
}

pub(super) fn detach() {
    // `setsid` fails harmlessly if the process is already a session leader.
    rustix::process::setsid().ok();
}

pub(super) fn standard_error() -> io::Result<File> {
    io::stderr().as_fd().try_clone_to_owned().map(File::from)
}

pub(super) fn shield_from_ctrl_c(command: &mut Command) {
    command.process_group(0);
}

pub(super) fn give_to_owner(directory: &Path, file: &File) -> io::Result<()> {
    let directory = directory.metadata()?;
    if directory.uid() != 0 && file.metadata()?.uid() == 0 {
        fchown(file, Some(directory.uid()), Some(directory.gid()))?;
    }
    Ok(())
}
