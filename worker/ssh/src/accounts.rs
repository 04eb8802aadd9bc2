//! Reads the users and groups of the task's file system (passwd(5) and group(5)). The C library is
//! not asked, because it is the host's, and would load the image's NSS modules.

use rustix::fs::{Mode, OFlags, open};
use std::{fs::File, io::Read as _, path::Path};

pub(crate) const PASSWD: &str = "/etc/passwd";
const GROUP: &str = "/etc/group";
/// The maximum size of either file. A larger one is treated as missing.
const FILE_BYTES_MAX: u64 = 4 << 20;

/// An entry of `/etc/passwd`.
#[derive(Debug)]
pub(crate) struct User {
    pub(crate) name: String,
    pub(crate) id: u32,
    /// The id of the primary group, unless it is malformed.
    pub(crate) group: Option<u32>,
    pub(crate) home: String,
    pub(crate) shell: String,
}

impl User {
    pub(crate) fn parse(line: &str) -> Option<Self> {
        let [name, _, id, group, _, home, shell] = line.split(':').collect::<Vec<_>>()[..] else {
            return None;
        };
        let [name, home, shell] = [name, home, shell].map(str::to_owned);
        Some(Self { name, id: id.parse().ok()?, group: group.parse().ok(), home, shell })
    }
}

/// The users and groups at the time of reading. A missing file has no entries.
#[derive(Debug)]
pub(crate) struct Accounts {
    users: Vec<User>,
    /// The id, the name and the comma-separated members of each group.
    groups: Vec<(u32, String, String)>,
}

impl Accounts {
    pub(crate) fn read() -> Self {
        let [users, groups] =
            [PASSWD, GROUP].map(|path| read_table(path.as_ref()).unwrap_or_default());
        let group = |line: &str| {
            let mut fields = line.split(':');
            let name = fields.next()?.to_owned();
            let id = fields.nth(1)?.parse().ok()?;
            Some((id, name, fields.next().unwrap_or_default().to_owned()))
        };
        Self {
            users: users.lines().filter_map(User::parse).collect(),
            groups: groups.lines().filter_map(group).collect(),
        }
    }

    pub(crate) fn user(&self, id: u32) -> Option<&User> {
        self.users.iter().find(|user| user.id == id)
    }

    pub(crate) fn user_named(&self, name: &[u8]) -> Option<&User> {
        self.users.iter().find(|user| user.name.as_bytes() == name)
    }

    pub(crate) fn user_name(&self, id: u32) -> Option<&str> {
        self.user(id).map(|user| user.name.as_str())
    }

    /// Iterates over the ids of the groups that list a user as a member.
    pub(crate) fn groups_of(&self, user: &str) -> impl Iterator<Item = u32> {
        let has_member = move |members: &str| members.split(',').any(|member| member == user);
        self.groups.iter().filter(move |group| has_member(&group.2)).map(|group| group.0)
    }

    pub(crate) fn group_name(&self, id: u32) -> Option<&str> {
        self.groups.iter().find(|group| group.0 == id).map(|group| group.1.as_str())
    }
}

/// Returns the text of a regular file. An image may have a FIFO in its place, which must not block.
pub(crate) fn read_table(path: &Path) -> Option<String> {
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let file = File::from(open(path, flags, Mode::empty()).ok()?);
    file.metadata().ok().filter(|found| found.is_file() && found.len() <= FILE_BYTES_MAX)?;
    let mut text = String::new();
    file.take(FILE_BYTES_MAX).read_to_string(&mut text).ok()?;
    Some(text)
}
