//! The formats of logon entries and launchers. They are pure functions, so that every system can
//! test them.
#![allow(dead_code, reason = "each system uses only its own formats")]

use std::io;

/// Windows ignores a longer command in a `Run` key. The unit is UTF-16 code units.
const RUN_COMMAND_MAX: usize = 260;
/// The offsets and values below are those of Microsoft's specification "PE Format". The DOS header
/// holds the position of the signature.
const SIGNATURE_POINTER: usize = 0x3c;
/// The signature has 4 bytes and the COFF header 20, and the field is at 68 in the optional header.
const SUBSYSTEM_AFTER_SIGNATURE: usize = 4 + 20 + 68;
const SUBSYSTEM_GUI: [u8; 2] = [2, 0];

/// Returns the command line for a `Run` key. The arguments must need no quoting, and a Windows path
/// cannot contain a quotation mark.
pub(super) fn run_command(program: &str, args: &[&str]) -> io::Result<String> {
    assert!(args.iter().all(|arg| !arg.contains([' ', '"'])), "{args:?} need quoting");
    let line = format!("\"{program}\" {}", args.join(" "));
    if line.encode_utf16().count() > RUN_COMMAND_MAX {
        return Err(io::Error::other(format!(
            "Windows starts no command of more than {RUN_COMMAND_MAX} characters, such as {line}"
        )));
    }
    Ok(line)
}

/// Returns the property list of a launch agent that runs once at login (launchd.plist(5)).
pub(super) fn launch_agent(label: &str, program: &str, args: &[&str]) -> String {
    let string = |text: &str| {
        let text = text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
        format!("<string>{text}</string>")
    };
    let args: String = [program].iter().chain(args).map(|arg| string(arg)).collect();
    format!(
        "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<plist version=\"1.0\"><dict>\n\
         <key>Label</key>{}\n<key>ProgramArguments</key><array>{args}</array>\n\
         <key>RunAtLoad</key><true/>\n</dict></plist>\n",
        string(label)
    )
}

/// Returns a copy of a Windows executable that declares the GUI subsystem. The header's checksum is
/// left as it is, because Windows verifies it only for drivers and system libraries.
pub(super) fn with_gui_subsystem(program: &[u8]) -> io::Result<Vec<u8>> {
    let patched = || {
        let pointer = program.get(SIGNATURE_POINTER..)?.first_chunk()?;
        let signature = usize::try_from(u32::from_le_bytes(*pointer)).ok()?;
        let mut copy = program.to_vec();
        let header = copy.get_mut(signature..).filter(|header| header.starts_with(b"PE\0\0"))?;
        *header.get_mut(SUBSYSTEM_AFTER_SIGNATURE..)?.first_chunk_mut()? = SUBSYSTEM_GUI;
        Some(copy)
    };
    patched().ok_or_else(|| io::Error::other("the program is not a Windows executable"))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_run_command_quotes_its_program_and_is_limited_in_characters() {
        let line = run_command(r"C:\Users\Zoë Ng\w.exe", &["share", "--supervise"]).unwrap();
        assert_eq!(line, r#""C:\Users\Zoë Ng\w.exe" share --supervise"#);
        let fits = |length| run_command(&"ë".repeat(length), &["a"]).is_ok();
        assert_eq!([fits(256), fits(257)], [true, false]);
    }

    #[test]
    fn a_launch_agent_escapes_its_program() {
        let list = launch_agent("name", "/Users/a & <b>/m", &["share"]);
        let args =
            "<array><string>/Users/a &amp; &lt;b&gt;/m</string><string>share</string></array>";
        assert!(list.contains(args), "{list}");
    }

    #[test]
    fn a_launcher_differs_only_in_its_subsystem() {
        let mut program = vec![0; 0x100];
        program[0x3c] = 0x80;
        program[0x80..0x82].copy_from_slice(b"PE");
        program[0xdc] = 3;
        let mut expected = program.clone();
        expected[0xdc] = 2;
        assert_eq!(with_gui_subsystem(&program).unwrap(), expected);
        for other in [&program[..0xdd], &program[..0x3e], &[0; 0x100], &[0xff; 0x100]] {
            assert!(with_gui_subsystem(other).is_err());
        }
    }
}
