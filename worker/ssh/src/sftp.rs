//! The SFTP server behind `sftp` and `scp`: version 3 of the protocol
//! (draft-ietf-secsh-filexfer-02), as OpenSSH speaks it. It has a process of its own and handles
//! one request at a time, so it may block on files. File names are bytes, and need not be UTF-8.

mod attributes;
mod extensions;
mod files;
mod packet;

use extensions::EXTENSIONS;
use files::FileServer;
use packet::{PACKET_BYTES_MAX, Reply, Request};
use std::io::{self, BufRead, Write};

const PROTOCOL_VERSION: u32 = 3;

/// Serves SFTP until the input ends. Relative paths and `~` refer to the current directory.
///
/// # Errors
/// Fails if a stream fails, or if a packet is longer than 256 KiB or lacks its header.
pub fn serve_sftp(mut input: impl BufRead, mut output: impl Write) -> io::Result<()> {
    let (mut server, mut buffer) = (FileServer::default(), vec![0; PACKET_BYTES_MAX as usize]);
    while !input.fill_buf()?.is_empty() {
        let mut length = [0; 4];
        input.read_exact(&mut length)?;
        let body = buffer.get_mut(..u32::from_be_bytes(length) as usize);
        let body = body.ok_or_else(|| io::Error::other("an SFTP packet is longer than 256 KiB"))?;
        input.read_exact(body)?;
        let mut request = Request(body);
        let ([kind], id) = (request.array()?, request.u32()?);
        // The first exchange has the protocol's version in place of a request's id.
        let (id, reply) = match kind {
            packet::INIT => (PROTOCOL_VERSION, version()),
            packet::EXTENDED => {
                let reply = extensions::handle(&server, &mut request);
                (id, reply.unwrap_or_else(|error| Reply::error(&error)))
            }
            _ => {
                (id, server.handle(kind, &mut request).unwrap_or_else(|error| Reply::error(&error)))
            }
        };
        output.write_all(&reply.finish(id))?;
        output.flush()?;
    }
    Ok(())
}

fn version() -> Reply {
    let announce = |reply: Reply, (name, version, _): &extensions::Extension| {
        reply.string(name.as_bytes()).string(version.as_bytes())
    };
    EXTENSIONS.iter().fold(Reply::new(packet::VERSION), announce)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn serve(input: &[u8]) -> io::Result<Vec<u8>> {
        let mut output = Vec::new();
        serve_sftp(input, &mut output).map(|()| output)
    }

    #[test]
    fn a_packet_without_valid_framing_ends_the_session() {
        assert!(serve(&[0, 4, 0, 1]).unwrap_err().to_string().contains("256 KiB"));
        for input in [&[0, 0][..], &[0, 0, 0, 0], &[0, 0, 0, 9, packet::STAT]] {
            assert!(serve(input).is_err(), "{input:?}");
        }
    }

    #[test]
    fn a_truncated_or_unknown_request_gets_a_status() {
        for (kind, code) in [(packet::STAT, 5), (99, 8)] {
            let reply = serve(&[0, 0, 0, 9, kind, 0, 0, 0, 7, 255, 255, 255, 255]).unwrap();
            assert_eq!(reply[4..13], [101, 0, 0, 0, 7, 0, 0, 0, code]);
        }
    }
}
