//! Tests the container sandbox: a task cannot harm its machine, and the worker survives each
//! attempt. The GPUs are mocked by a CDI file that presents `/dev/zero` and `/dev/full` as two
//! GPUs.
#![allow(clippy::unwrap_used)]

use crate::harness::{
    Cluster, Process, images,
    namespaces::{Host, isolated, shell},
    needs,
    person::Person,
};
use serde_json::json;
use std::{
    fs::{self, Permissions},
    io::{Read as _, Write as _},
    net::{TcpListener, TcpStream},
    os::unix::fs::PermissionsExt as _,
};
use tar::EntryType::{Directory, Fifo, Link, Regular, Symlink};

#[test]
fn a_container_is_sandboxed_and_its_worker_survives() {
    if needs::lacks_containers(&[]) {
        return;
    }
    let mut cluster = Cluster::start();
    let me = Person::new(&cluster, "me");
    let cdi = cluster.home.path().join("cdi");
    let card = |name: &str, host: &str| json!({ "name": name, "containerEdits": { "deviceNodes": [{ "path": format!("/dev/mock{name}"), "hostPath": host }] } });
    let cards = json!({ "cdiVersion": "0.6.0", "kind": "mock.example/gpu", "devices": [card("0", "/dev/full"), card("1", "/dev/zero")], "containerEdits": { "env": ["DRIVER=mock"] } });
    fs::create_dir(&cdi).unwrap();
    fs::write(cdi.join("mock.json"), cards.to_string()).unwrap();
    let settings = format!(
        "programs = 'owner'\ncores = 2\ntask_gpus = '1'\n[containers]\ncdi = \
         ['{}']\ndisk_bytes_max = 20000000\nprocesses_max = 64\n",
        cdi.display()
    );
    me.add_worker(&mut cluster, &settings);
    images::save(
        &me.directory.join("box.tar"),
        &json!({ "Env": ["PATH=/bin"], "Entrypoint": ["sh", "-c"] }),
    );
    let run = |options: &str, script: &str| {
        me.run(&format!("run --image box.tar --no-folder {options} --"), script)
    };

    let script = format!(
        "id -u; mount -t tmpfs none /srv || unshare -U true || ls {} || cat /proc/1/environ || \
         echo refused; df -m /dev/shm",
        me.key.display()
    );
    let root = run("--memory 200MiB", &script);
    assert!(root.stdout.starts_with("0\nrefused\n") && root.stdout.contains(" 100 "), "{root:?}");

    let full = run(
        "",
        "echo begun; i=0; while :; do i=$((i + 1)); dd if=/dev/zero of=/$i bs=1M count=1 2> \
         /dev/null; sleep 0.01; done",
    );
    assert!(full.status == 137 && full.stderr.contains("it wrote more than 19 MiB"), "{full:?}");

    let machine = &me.json("machine list", "")[0];
    if machine["features"]["limits"] == true {
        let bomb =
            run("--time-limit-s 2 --grace 0s", "bomb() { bomb | bomb & }; bomb & exec sleep 600");
        assert!(bomb.status == 124 && bomb.stderr.contains("can't fork"), "{bomb:?}");
        let greedy = run("--memory 64MiB", "dd if=/dev/zero of=/dev/null bs=500M count=1");
        assert!(
            greedy.status == 137 && greedy.stderr.contains("more memory than the 64 MiB"),
            "{greedy:?}"
        );
        // The container's memory limit includes 64 MiB for the task launcher and the container
        // runtime.
        let script = "cd /sys/fs/cgroup; [ -d memory ] && cd memory; for file in memory.max \
                      memory.limit_in_bytes; do cat $file && { echo 1000000000 > $file || echo \
                      read-only; }; done";
        assert_eq!(run("--memory 200MiB", script).stdout, format!("{}\nread-only\n", 264 << 20));
    } else {
        assert_eq!(
            machine["features"]["limits"], false,
            "the offer says that nothing limits them: {machine}"
        );
        needs::skip("the limits of containers cannot be tested without control groups");
    }

    let script = "echo $DRIVER $CUDA_VISIBLE_DEVICES; ls /dev/mock* && echo written > /dev/mock1";
    let (with, without) = (run("--gpus 1", script), run("", script));
    assert_eq!(
        (with.status, with.stdout.as_str(), without.stdout.as_str()),
        (0, "mock 0\n/dev/mock1\n", "\n"),
        "{with:?}"
    );

    // A gang's containers use the host network, and get the environment variables that PyTorch
    // needs.
    let script =
        "echo $RANK $NODE_RANK of $WORLD_SIZE at $MASTER_ADDR; busybox readlink /proc/self/ns/net";
    let network = fs::read_link("/proc/self/ns/net").unwrap();
    let reported =
        [0, 1].map(|rank| format!("{rank} {rank} of 2 at 127.0.0.1\n{}\n", network.display()));
    assert_eq!(run("--gang --tasks 2", script).stdout, reported.concat());
}

#[test]
fn no_layer_supplies_a_mount_point() {
    if needs::lacks_containers(&[]) {
        return;
    }
    let mut cluster = Cluster::start();
    let me = Person::new(&cluster, "me");
    // The images' symbolic links point to this world-writable host directory.
    let decoy = tempfile::tempdir().unwrap();
    fs::set_permissions(decoy.path(), Permissions::from_mode(0o777)).unwrap();
    let (folder, file) =
        (decoy.path().display().to_string(), decoy.path().join("file").display().to_string());
    let (folder, file) = (folder.as_bytes(), file.as_bytes());
    let library = json!({ "hostPath": "/etc/passwd", "containerPath": "/lib/mock/libmock.so" });
    let card = json!({ "name": "0", "containerEdits": { "deviceNodes": [{ "path": "/dev/mock0", "hostPath": "/dev/zero" }], "mounts": [library] } });
    me.write(
        "cdi/mock.json",
        &json!({ "kind": "mock.example/gpu", "devices": [card] }).to_string(),
    );
    let cdi = me.directory.join("cdi");
    me.add_worker(
        &mut cluster,
        &format!(
            "programs = 'owner'\ntask_gpus = '0'\n[containers]\ncdi = ['{}']\n",
            cdi.display()
        ),
    );
    let run = |working_dir: &str, layers: &[images::Layer<'_>], script: &str| {
        images::save_with(
            &me.directory.join("box.tar"),
            &json!({ "Env": ["PATH=/bin"], "WorkingDir": working_dir }),
            layers,
        );
        let ended = me.run("run --image box.tar --no-folder --gpus 1 -- sh -c", script);
        assert_eq!(fs::read_dir(decoy.path()).unwrap().count(), 0, "{layers:?}");
        ended
    };

    let links = [
        ("dev", Symlink, folder),
        ("proc", Symlink, folder),
        (".matrixai", Symlink, folder),
        ("lib", Symlink, b"usr/lib"),
    ];
    let within = [
        ("dev", Directory, &b""[..]),
        ("dev/.wh..wh..opq", Regular, b""),
        ("dev/console", Symlink, file),
        ("dev/null", Symlink, file),
        ("dev/ptmx", Symlink, file),
        ("dev/shm", Symlink, folder),
        ("top", Symlink, b"/"),
        ("top/dev/supplied", Regular, b""),
        ("etc/hosts", Symlink, file),
        ("dev/mock0", Link, b"etc/hosts"),
        ("etc/resolv.conf", Symlink, b"/dev/ptmx"),
        ("etc/passwd", Fifo, b""),
        ("usr/lib/mock/libmock.so", Symlink, file),
        ("sys/fs/cgroup", Symlink, folder),
    ];
    let whiteouts = [
        (".wh.dev", Regular, &b""[..]),
        (".wh.proc", Regular, b""),
        (".wh.sys", Regular, b""),
        (".wh..matrixai", Regular, b""),
    ];
    let script = "for name in /dev /dev/shm /proc/1 /sys/fs/cgroup; do [ -d $name -a ! -L $name ] \
                  || echo $name; done; for name in /dev/null /dev/mock0; do [ -c $name -a ! -L \
                  $name ] || echo $name; done; for name in /etc/hosts /etc/resolv.conf \
                  /lib/mock/libmock.so; do [ -f $name -a ! -L $name ] || echo $name; done; ls \
                  /dev/supplied /dev/console 2> /dev/null; head -c 5 /usr/lib/mock/libmock.so; \
                  head -c 9 /etc/hosts";
    for layers in [&[&links[..], &within][..], &[&within, &links], &[&links, &within, &whiteouts]] {
        let ended = run("", layers, script);
        assert_eq!((ended.status, ended.stdout.as_str()), (0, "root:127.0.0.1"), "{ended:?}");
    }

    // Where a mount point cannot be made safely the task fails as the job's own fault, with a
    // record.
    for (working_dir, link, target, reason) in [
        ("", "etc", "/dev", "leads into /dev"),
        ("", "lib", "/proc/self/root", "leads into /proc"),
        ("/app", "app", "/", "a symlink to the root directory"),
        ("/app", "app", "/.matrixai/home", "leads into /.matrixai"),
    ] {
        let ended = run(working_dir, &[&[(link, Symlink, target.as_bytes())]], "true");
        assert!(ended.status == 127 && ended.stderr.contains(reason), "{ended:?}");
    }
}

/// Answers every connection with `reached`, on all addresses of the calling thread's namespace.
/// Returns its port.
fn listen() -> u16 {
    let listener = TcpListener::bind("0.0.0.0:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    std::thread::spawn(move || {
        listener.incoming().flatten().for_each(|mut caller| drop(caller.write_all(b"reached")))
    });
    port
}

/// The test's own namespace is the home router and everything behind it. The worker's host is a
/// second namespace.
#[test]
fn the_firewall_closes_the_host_its_networks_and_its_routers_outside_address() {
    if needs::lacks_container_network() {
        return;
    }
    isolated(
        "isolation::the_firewall_closes_the_host_its_networks_and_its_routers_outside_address",
        || {
            let (public, opened, outside, next_outside) =
                ("198.51.100.1", "10.1.2.3", "203.0.113.9", "203.0.113.10");
            let private = ["10.9.9.9", "172.16.0.9", "100.64.0.9", "169.254.7.7"];
            // The host has a second network, whose addresses are not private: only the host's
            // routes say that it is closed.
            let (router, neighbour, own) = ("192.168.7.1", "192.0.2.1", "192.0.2.2");
            let host = Host::start();
            for address in [public, opened, outside, next_outside].iter().chain(&private) {
                shell(&format!("ip address add {address}/32 dev lo"));
            }
            shell(&format!(
                "ip link add lan type veth peer name eth0 netns {0}; ip link add office type veth \
                 peer name eth1 netns {0}
            ip address add {router}/24 dev lan; ip address add {neighbour}/24 dev office; ip link \
                 set lan up; ip link set office up
            nft 'add table ip home; add chain ip home translate {{ type nat hook input priority \
                 100; }}
                add chain ip home forget {{ type filter hook input priority 0; }}; add rule ip \
                 home translate iifname lan snat to {outside}'",
                host.id()
            ));
            host.within(|| {
                shell(&format!(
                    "ip address add 192.168.7.2/24 dev eth0; ip address add {own}/24 dev eth1; ip \
                     link set eth0 up; ip link set eth1 up
                ip route add default via {router}"
                ));
            });
            let (world_port, host_port) = (listen(), host.within(listen));
            let in_world = [public, opened, outside, next_outside, router, neighbour]
                .into_iter()
                .chain(private);
            let targets: Vec<(&str, u16)> = in_world
                .map(|address| (address, world_port))
                .chain([(own, host_port), ("127.0.0.1", host_port)])
                .collect();
            // pasta dials from the host, so without the rules a container would reach whatever the
            // host reaches.
            for target in &targets {
                let mut answer = String::new();
                host.within(|| {
                    TcpStream::connect(target).unwrap().read_to_string(&mut answer).unwrap()
                });
                assert_eq!(answer, "reached", "{target:?}");
            }

            let (cluster, ca) = Cluster::bootstrap_single_at(public);
            let mut me = Person::new(&cluster, "me");
            me.env.push(("MATRIXAI_TLS_CA", ca.clone()));
            me.write(
                "worker/worker.toml",
                &format!("programs = 'owner'\n[containers]\nopen_networks = ['{opened}']\n"),
            );
            let (join, key, folder) = (
                cluster.addresses().join(","),
                me.key.display().to_string(),
                me.directory.join("worker"),
            );
            let args = [
                "worker",
                "--join",
                &join,
                "--data",
                "data",
                "--owner",
                &key,
                "--config",
                "worker.toml",
                "--tls-ca",
                &ca,
            ];
            // Not started from a thread in the namespace, because the worker may end with the
            // thread that started it.
            let enter = [&format!("--net=/proc/{}/ns/net", host.id()), crate::harness::PROGRAM];
            let worker =
                Process::attempt("nsenter".as_ref(), &folder, &[&enter[..], &args].concat())
                    .unwrap();
            assert_eq!(worker.ready["containers_missing"], json!(null));
            images::save(
                &me.directory.join("box.tar"),
                &json!({ "Env": ["PATH=/bin"], "Entrypoint": ["sh", "-c"] }),
            );
            // pasta accepts a connection only after the listener has. All are tried at once,
            // because a rejected one takes a second.
            let attempt = |(address, port): &(&str, u16)| {
                format!("nc -w 60 {address} {port} -e /bin/echo && echo {address} & ")
            };
            let attempts: String = targets.iter().map(attempt).collect();
            let script = format!(
                "({attempts} wait) | busybox sort; busybox ip link set lo down || echo confined"
            );
            let reached = |options: &str| {
                me.stdout_of(&format!("run --image box.tar --no-folder {options} --"), &script)
            };

            assert_eq!(reached(""), "confined\n");
            assert_eq!(
                reached("--internet"),
                format!("{opened}\n{public}\n{next_outside}\nconfined\n")
            );

            shell(&format!(
                "nft 'flush chain ip home translate; add rule ip home translate iifname lan snat \
                 to {next_outside}
                add rule ip home forget iifname lan ct reply ip daddr {outside} reject with tcp \
                 reset'"
            ));
            cluster.until("the worker learns its new outside address", |_| {
                fs::read_to_string(folder.join("log.txt")).unwrap().contains(next_outside)
            });
            assert_eq!(reached("--internet"), format!("{opened}\n{public}\nconfined\n"));
        },
    );
}
