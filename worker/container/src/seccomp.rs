//! The seccomp profile for containers. It allows the system calls that ordinary programs need, and
//! blocks namespaces, mounts, keyrings, kernel modules, BPF, io_uring, performance counters and
//! hypervisor sockets.

use serde_json::{Value, json};

/// The system calls allowed with any arguments. Names unknown to an architecture or to an older
/// libseccomp are ignored.
const ALLOWED: &str = include_str!("syscalls.txt");
/// The system calls that fail with EPERM, as they would for an unprivileged user. All unlisted
/// calls fail with ENOSYS, so that C libraries fall back to older ones. This matters most for
/// `clone3`, whose flags seccomp cannot inspect.
const REFUSED: &str = "acct add_key bpf clock_settime delete_module finit_module fsconfig fsmount \
                       fsopen fspick init_module ioperm iopl kexec_file_load kexec_load keyctl \
                       mount mount_setattr move_mount open_by_handle_at open_tree perf_event_open \
                       pivot_root quotactl reboot request_key setdomainname sethostname setns \
                       settimeofday swapoff swapon syslog umount umount2 unshare userfaultfd";
const EPERM: u32 = 1;
const ENOSYS: u32 = 38;
/// All `CLONE_NEW…` flags of clone(2).
const NEW_NAMESPACES: u64 = 0x7e02_0000;
/// The blocked socket families: `AF_ALG` reaches the kernel's crypto API, and `AF_VSOCK` reaches
/// the hypervisor regardless of network namespaces.
const AF_ALG: u64 = 38;
const AF_VSOCK: u64 = 40;
/// The allowed arguments of personality(2): Linux and 32-bit Linux, each also with `UNAME26`, and
/// the query for the current value.
const PERSONALITIES: [u64; 5] = [0, 8, 0x2_0000, 0x2_0008, 0xffff_ffff];

/// Returns the seccomp profile in the format of the OCI runtime specification.
///
/// An old crun ignores `defaultErrnoRet` and fails unknown calls with EPERM, after which glibc
/// cannot start threads (`clone3`) and tar cannot set modes (`fchmodat2`). The action "trace" also
/// gives ENOSYS as long as there is no tracer. A tracer could let such calls pass, so with an old
/// crun `ptrace` is refused.
pub(crate) fn filter(crun_ignores_default_errno: bool) -> Value {
    let (default_action, tracing) = if crun_ignores_default_errno {
        ("SCMP_ACT_TRACE", Some("ptrace"))
    } else {
        ("SCMP_ACT_ERRNO", None)
    };
    let listed =
        ALLOWED.lines().filter(|line| !line.starts_with('#')).flat_map(str::split_whitespace);
    let allowed: Vec<&str> = listed.filter(|name| Some(*name) != tracing).collect();
    let allow_if = |name: &str, op: &str, value: u64| json!({ "names": [name], "action": "SCMP_ACT_ALLOW", "args": [{ "index": 0, "op": op, "value": value, "valueTwo": 0 }] });
    let mut rules = vec![
        json!({ "names": allowed, "action": "SCMP_ACT_ALLOW" }),
        json!({ "names": REFUSED.split_whitespace().chain(tracing).collect::<Vec<_>>(), "action": "SCMP_ACT_ERRNO", "errnoRet": EPERM }),
        allow_if("clone", "SCMP_CMP_MASKED_EQ", NEW_NAMESPACES),
        // A "greater than" rule could be bypassed, because the kernel reads only the low 32 bits of
        // the argument while the filter compares all 64.
        allow_if("socket", "SCMP_CMP_LT", AF_ALG.min(AF_VSOCK)),
    ];
    rules.extend(
        PERSONALITIES.map(|personality| allow_if("personality", "SCMP_CMP_EQ", personality)),
    );
    let architectures = if cfg!(target_arch = "aarch64") {
        ["SCMP_ARCH_AARCH64", "SCMP_ARCH_ARM"]
    } else {
        ["SCMP_ARCH_X86_64", "SCMP_ARCH_X86"]
    };
    json!({ "defaultAction": default_action, "defaultErrnoRet": ENOSYS, "architectures": architectures, "syscalls": rules })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tracing_is_never_allowed_where_it_could_lift_the_filter() {
        for (old, default_action, ptrace) in [
            (true, "SCMP_ACT_TRACE", "SCMP_ACT_ERRNO"),
            (false, "SCMP_ACT_ERRNO", "SCMP_ACT_ALLOW"),
        ] {
            let filter = filter(old);
            let names_it = |rule: &&Value| {
                rule["names"].as_array().is_some_and(|names| names.contains(&"ptrace".into()))
            };
            let rules = filter["syscalls"].as_array().into_iter().flatten().filter(names_it);
            assert_eq!(rules.map(|rule| rule["action"].clone()).collect::<Vec<_>>(), [ptrace]);
            assert_eq!(filter["defaultAction"], default_action);
        }
    }
}
