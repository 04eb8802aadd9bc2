//! The system calls that containers may make: what ordinary programs need, and nothing that makes namespaces or mounts, or reaches keys,
//! modules, BPF, io_uring, performance counters or the hypervisor.

use serde_json::{Value, json};

/// Allowed with any arguments. Names that an architecture or an older library lacks are passed over.
const ALLOWED: &str = include_str!("syscalls.txt");
/// Known, and refused with EPERM as for an unprivileged user. All others seem not to exist (ENOSYS), which makes C libraries fall back on older ones:
/// `clone3` above all, whose flags no filter can read.
const REFUSED: &str = "acct add_key bpf clock_settime delete_module finit_module fsconfig fsmount fsopen fspick init_module ioperm iopl kexec_file_load \
    kexec_load keyctl mount mount_setattr move_mount open_by_handle_at open_tree perf_event_open pivot_root quotactl reboot request_key setdomainname \
    sethostname setns settimeofday swapoff swapon syslog umount umount2 unshare userfaultfd";
const EPERM: u32 = 1;
const ENOSYS: u32 = 38;
/// All `CLONE_NEW…` flags of clone(2).
const NEW_NAMESPACES: u64 = 0x7e02_0000;
/// Sockets to the hypervisor, which no network namespace confines, and to the kernel's ciphers.
const AF_ALG: u64 = 38;
const AF_VSOCK: u64 = 40;
/// personality(2): Linux, its 32-bit form, either as version 2.6, and the question which it is.
const PERSONALITIES: [u64; 5] = [0, 8, 0x2_0000, 0x2_0008, 0xffff_ffff];

/// The filter as the OCI runtime specification writes it.
///
/// An old crun ignores `defaultErrnoRet` and fails unknown calls with EPERM, after which glibc cannot start threads (`clone3`) and tar cannot
/// set modes (`fchmodat2`). The action "trace" also gives ENOSYS as long as there is no tracer. A tracer could let such calls pass, so with an
/// old crun `ptrace` is refused.
pub(crate) fn filter(crun_ignores_default_errno: bool) -> Value {
    let (default_action, tracing) =
        if crun_ignores_default_errno { ("SCMP_ACT_TRACE", Some("ptrace")) } else { ("SCMP_ACT_ERRNO", None) };
    let listed = ALLOWED.lines().filter(|line| !line.starts_with('#')).flat_map(str::split_whitespace);
    let allowed: Vec<&str> = listed.filter(|name| Some(*name) != tracing).collect();
    let only = |name: &str, op: &str, value: u64| json!({ "names": [name], "action": "SCMP_ACT_ALLOW", "args": [{ "index": 0, "op": op, "value": value, "valueTwo": 0 }] });
    let mut rules = vec![
        json!({ "names": allowed, "action": "SCMP_ACT_ALLOW" }),
        json!({ "names": REFUSED.split_whitespace().chain(tracing).collect::<Vec<_>>(), "action": "SCMP_ACT_ERRNO", "errnoRet": EPERM }),
        only("clone", "SCMP_CMP_MASKED_EQ", NEW_NAMESPACES),
        // No "above": the kernel reads only the lower half of the argument, the filter all of it.
        only("socket", "SCMP_CMP_LT", AF_ALG.min(AF_VSOCK)),
    ];
    rules.extend(PERSONALITIES.map(|personality| only("personality", "SCMP_CMP_EQ", personality)));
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
        for (old, default_action, ptrace) in
            [(true, "SCMP_ACT_TRACE", "SCMP_ACT_ERRNO"), (false, "SCMP_ACT_ERRNO", "SCMP_ACT_ALLOW")]
        {
            let filter = filter(old);
            let names_it =
                |rule: &&Value| rule["names"].as_array().is_some_and(|names| names.contains(&"ptrace".into()));
            let rules = filter["syscalls"].as_array().into_iter().flatten().filter(names_it);
            assert_eq!(rules.map(|rule| rule["action"].clone()).collect::<Vec<_>>(), [ptrace]);
            assert_eq!(filter["defaultAction"], default_action);
        }
    }
}
