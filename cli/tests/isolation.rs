//! What a task in a container cannot do to its machine, and that the worker goes on after each attempt. The GPUs are a mock: a CDI file that
//! passes `/dev/zero` and `/dev/full` off as two cards.
#![allow(clippy::unwrap_used)]

use crate::harness::{Cluster, images, person::Person};
use serde_json::json;
use std::{fs, net::TcpListener};

#[test]
fn a_container_is_confined_and_its_worker_lives_on() {
    let mut cluster = Cluster::found_without_measuring();
    let me = Person::new(&cluster, "me");
    let cdi = cluster.home.path().join("cdi");
    let card = |name: &str, host: &str| json!({ "name": name, "containerEdits": { "deviceNodes": [{ "path": format!("/dev/mock{name}"), "hostPath": host }] } });
    let cards = json!({ "cdiVersion": "0.6.0", "kind": "mock.example/gpu", "devices": [card("0", "/dev/full"), card("1", "/dev/zero")], "containerEdits": { "env": ["DRIVER=mock"] } });
    fs::create_dir(&cdi).unwrap();
    fs::write(cdi.join("mock.json"), cards.to_string()).unwrap();
    let settings = format!(
        "programs = 'owner'\ncores = 2\ntask_gpus = '1'\n[containers]\ncdi = ['{}']\ndisk_bytes_max = 20000000\nprocesses_max = 64\n",
        cdi.display()
    );
    me.add_worker(&mut cluster, &settings);
    images::save(&me.folder.join("box.tar"), &json!({ "Env": ["PATH=/bin"], "Entrypoint": ["sh", "-c"] }));
    let run = |options: &str, script: &str| me.types(&format!("run --image box.tar --no-folder {options} --"), script);

    let script = format!(
        "id -u; mount -t tmpfs none /srv || unshare -U true || ls {} || cat /proc/1/environ || echo refused; df -m /dev/shm",
        me.key.display()
    );
    let root = run("--memory 200MiB", &script);
    assert!(root.stdout.starts_with("0\nrefused\n") && root.stdout.contains(" 100 "), "{root:?}");

    // With the internet it has an interface, and names are asked of a forwarder; the host stays out of reach.
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    let script = format!(
        "ls /sys/class/net | wc -l; nc -w 1 127.0.0.1 {} || echo closed; busybox ip link set lo down || echo not its own",
        listener.local_addr().unwrap().port()
    );
    let online = run("--internet", &script);
    assert!(online.stdout.ends_with("closed\nnot its own\n") && listener.accept().is_err(), "{online:?}");
    let interfaces = |written: &str| written.lines().next().unwrap().parse::<u32>().unwrap();
    assert_eq!(interfaces(&run("", "ls /sys/class/net | wc -l").stdout) + 1, interfaces(&online.stdout));

    let full = run(
        "",
        "echo begun; i=0; while :; do i=$((i + 1)); dd if=/dev/zero of=/$i bs=1M count=1 2> /dev/null; sleep 0.01; done",
    );
    assert!(full.status == 137 && full.stderr.contains("it wrote more than 19 MiB"), "{full:?}");

    let machine = &me.json("machine list", "")[0];
    if machine["features"]["limits"] == true {
        let bomb = run("--time-limit-s 2 --grace 0s", "bomb() { bomb | bomb & }; bomb & exec sleep 600");
        assert!(bomb.status == 124 && bomb.stderr.contains("can't fork"), "{bomb:?}");
        let greedy = run("--memory 64MiB", "dd if=/dev/zero of=/dev/null bs=500M count=1");
        assert!(greedy.status == 137 && greedy.stderr.contains("more memory than the 64 MiB"), "{greedy:?}");
    } else {
        assert_eq!(machine["features"]["limits"], false, "the offer says that nothing limits them: {machine}");
    }

    let script = "echo $DRIVER $CUDA_VISIBLE_DEVICES; ls /dev/mock* && echo written > /dev/mock1";
    let (with, without) = (run("--gpus 1", script), run("", script));
    assert_eq!(
        (with.status, with.stdout.as_str(), without.stdout.as_str()),
        (0, "mock 0\n/dev/mock1\n", "\n"),
        "{with:?}"
    );

    // The containers of a gang have the machine's network, and are told what PyTorch asks for.
    let script = "echo $RANK $NODE_RANK of $WORLD_SIZE at $MASTER_ADDR; busybox readlink /proc/self/ns/net";
    let network = fs::read_link("/proc/self/ns/net").unwrap();
    let told = [0, 1].map(|rank| format!("{rank} {rank} of 2 at 127.0.0.1\n{}\n", network.display()));
    assert_eq!(run("--gang --tasks 2", script).stdout, told.concat());
}
