//! Compares the replies to SFTP requests that OpenSSH's programs never send, but libraries such as
//! paramiko and sshfs do.

use crate::servers::{Server, Testbed};
use std::{
    io::{Read as _, Write as _},
    process::Stdio,
};

/// Each request has its type and its fields: a number of 32 bits, one of 64 bits with the suffix
/// `L`, `@` for the latest handle, or a string, in which `_` alone is the empty one.
#[rustfmt::skip]
const REQUESTS: &[&str] = &[
    // A listing with special permissions and an owner without a name.
    "9 data/nothing 6 4321 1234 416", "9 data/nothing 4 4068", "9 data/empty 4 1023",
    "11 data", "12 @", "12 @", "4 @",
    // Exclusive creation with a mode, a write beyond the end, and reads around the end.
    "3 new 43 4 384", "6 @ 5L text", "5 @ 0L 100", "5 @ 9L 1", "5 @ 0L 0", "3 new 42 0",
    "200 fsync@openssh.com @", "10 @ 13 7L 416 1000 2000", "8 @", "4 @", "4 @", "5 @ 0L 1",
    // Appending ignores the offset, and a file that is open for reading cannot be written.
    "3 a 6 0", "6 @ 0L more", "5 @ 0L 1", "4 @", "3 a 1 0", "6 @ 0L text", "12 @", "4 @",
    "3 created 9 0", "4 @", "3 data 2 0", "3 missing 1 0", "11 a",
    "9 b 9 3L 1000 2000", "17 b", "9 missing 4 384", "17 dangling", "17 a/b",
    "200 lsetstat@openssh.com dangling 8 1000 2000", "7 dangling",
    "200 lsetstat@openssh.com b 1 0L",
    "14 private 4 448", "19 dangling", "19 a", "20 loop loop", "17 loop",
    "16 _", "16 .", "16 data/../data/link", "16 missing", "16 missing/more",
    "16 dangling", "16 loop", "16 ~",
    "18 a b", "18 data/code data/empty", "18 dangling moved", "200 posix-rename@openssh.com a b",
    "200 expand-path@openssh.com ~", "200 expand-path@openssh.com ~/data",
    "200 expand-path@openssh.com ~other/new", "200 expand-path@openssh.com ~unknown",
    "200 expand-path@openssh.com ~other/missing/more", "200 expand-path@openssh.com data",
    "200 home-directory root", "200 home-directory unknown",
    "200 statvfs@openssh.com missing", "200 unknown@example.org",
    "3 b 3 0", "200 copy-data @ 0L 0L @ 100L", "200 fstatvfs@openssh.com @",
];
const STATUS: u8 = 101;
const HANDLE: u8 = 102;
const NAME: u8 = 104;
const EXTENDED_REPLY: u8 = 201;

fn encode(request: &str, handle: &[u8]) -> Vec<u8> {
    let string = |bytes: &[u8]| [&(bytes.len() as u32).to_be_bytes()[..], bytes].concat();
    let (kind, fields) = request.split_once(' ').unwrap_or((request, ""));
    // Every request has the id 3, which in the first one is the protocol's version.
    let mut body = vec![kind.parse().unwrap(), 0, 0, 0, 3];
    for field in fields.split_whitespace() {
        let long = field.strip_suffix('L').and_then(|number| number.parse::<u64>().ok());
        body.extend(match (field, field.parse::<u32>(), long) {
            (_, Ok(number), _) => number.to_be_bytes().to_vec(),
            (_, _, Some(number)) => number.to_be_bytes().to_vec(),
            ("@", ..) => string(handle),
            ("_", ..) => string(b""),
            _ => string(field.as_bytes()),
        });
    }
    string(&body)
}

/// Returns the sorted lines of `ls -l` in the reply to a request for a directory's entries.
fn long_names(reply: &[u8]) -> Vec<u8> {
    fn split_string(bytes: &[u8]) -> (&[u8], &[u8]) {
        let (length, rest) = bytes.split_first_chunk().unwrap();
        rest.split_at(u32::from_be_bytes(*length) as usize)
    }
    const ATTRIBUTES_BYTES: usize = 32;
    let (mut entries, mut lines) = (&reply[9..], Vec::new());
    while !entries.is_empty() {
        let (line, rest) = split_string(split_string(entries).1);
        lines.push(line);
        entries = &rest[ATTRIBUTES_BYTES..];
    }
    lines.sort_unstable();
    lines.join(&b'\n')
}

/// Returns each request with its reply, and finally the resulting files.
fn transcript(testbed: &Testbed, server: Server) -> Vec<String> {
    let mut client = testbed.client(server, "ssh -s box sftp");
    let mut client = client.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let (mut input, mut output) = (client.stdin.take().unwrap(), client.stdout.take().unwrap());
    let mut exchange = |packet: Vec<u8>| {
        let mut length = [0; 4];
        input.write_all(&packet).and_then(|()| output.read_exact(&mut length)).unwrap();
        let mut reply = vec![0; u32::from_be_bytes(length) as usize];
        output.read_exact(&mut reply).unwrap();
        reply
    };
    exchange(encode("1", &[]));
    let (mut lines, mut handle) = (Vec::new(), Vec::new());
    for request in REQUESTS {
        let reply = exchange(encode(request, &handle));
        let compared = match reply[0] {
            HANDLE => {
                handle = reply[9..].to_vec();
                &reply[..5]
            }
            NAME if request.starts_with("12 ") => &long_names(&reply)[..],
            // Our texts for a general failure say more than OpenSSH's.
            STATUS if reply[8] == 4 => &reply[..9],
            // The free space, which follows the size of a file system, changes meanwhile.
            EXTENDED_REPLY => &reply[..29],
            _ => &reply[..],
        };
        lines.push(format!("{request}: {}", compared.escape_ascii()));
    }
    drop(input);
    assert!(client.wait().unwrap().success());
    lines.push(testbed.files());
    lines
}

#[test]
fn sftp_requests() {
    let Some(testbed) = Testbed::new() else { return };
    let [expected, found] =
        [Server::OpenSsh, Server::Own].map(|server| transcript(&testbed, server));
    let differences: Vec<_> =
        expected.iter().zip(&found).filter(|(one, other)| one != other).collect();
    assert!(differences.is_empty(), "sshd's replies and ours: {differences:#?}");
}
