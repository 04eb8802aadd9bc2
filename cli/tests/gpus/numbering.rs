//! Workers compute on and rent out the right GPUs on hosts with several. The GPUs are those of the
//! mock driver, which imitates CUDA's numbering and compute modes.

use super::{mock_driver, with_driver};
use crate::{harness::Cluster, language_models::with_buyer};
use matrixai_kernels::gpu::{ComputeMode, MockDriver, MockGpu};
use serde_json::Value;
use std::{
    fs,
    io::{BufRead as _, BufReader},
    process::{Child, Command, Stdio},
};

const fn turing(bus: u8, compute_mode: ComputeMode) -> MockGpu {
    MockGpu { bus, capability: (7, 5), compute_mode }
}

/// A running `worker` command, which ends when this value is dropped.
struct Host(Child);

impl Drop for Host {
    fn drop(&mut self) {
        Command::new("kill").arg(self.0.id().to_string()).status().unwrap();
        let input = self.0.stdin.take();
        self.0.wait().unwrap();
        drop(input);
    }
}

fn worker(cluster: &Cluster, driver: &MockDriver, options: &str) -> Command {
    let line = format!(
        "worker --join {} --owner buyer.key --programs owner --containers none --exit-with-parent \
         {options}",
        cluster.addresses()[0]
    );
    let mut command = with_driver(cluster, driver, &line);
    command.env_remove("CUDA_VISIBLE_DEVICES").env_remove("CUDA_DEVICE_ORDER");
    command
}

/// Starts a command, and waits until its `count` workers are ready.
fn start(command: &mut Command, count: usize) -> Host {
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let lines = BufReader::new(child.stdout.take().unwrap()).lines();
    assert_eq!(lines.take(count).count(), count);
    Host(child)
}

/// Returns the device of the worker in a directory, and the GPUs that a task gets there if it asks
/// for `gpus` of them.
fn assignment(cluster: &Cluster, data: &str, gpus: u32) -> [String; 2] {
    let ready = fs::read(cluster.home.path().join(data).join("ready.json")).unwrap();
    let ready: Value = serde_json::from_slice(&ready).unwrap();
    let id = ready["machine"].as_str().unwrap();
    cluster.until("the machine has declared its GPUs", |cluster| {
        let machines = cluster.run(&["market", "list", "--all"]);
        let mut machines = machines.as_array().unwrap().iter();
        machines.any(|machine| machine["id"] == id && machine["features"]["gpus"] == gpus)
    });
    let line =
        format!("run --gpus {gpus} --where machine==\"{id}\" -- printenv CUDA_VISIBLE_DEVICES");
    let job =
        cluster.run(&["--key", "buyer.key"].into_iter().chain(line.split(' ')).collect::<Vec<_>>());
    [&ready["device"], &job["results"][0]["stdout"]]
        .map(|text| text.as_str().unwrap().trim().to_owned())
}

#[test]
fn every_worker_of_a_host_computes_on_the_gpu_that_it_rents_out() {
    let cluster = with_buyer();
    let driver = mock_driver(&cluster);
    // `nvidia-smi` counts these as 3, 1, 2 and 0, and the last one is too old.
    let [ampere, pascal] = [(4, (8, 6)), (1, (6, 1))].map(|(bus, capability)| MockGpu {
        bus,
        capability,
        compute_mode: ComputeMode::Shared,
    });
    let [second, third] = [2, 3].map(|bus| turing(bus, ComputeMode::Shared));
    driver.install(&[ampere, second, third, pascal]).unwrap();
    let mut command = worker(&cluster, &driver, "--data host --device all");

    let host = start(&mut command, 3);
    assert_eq!(assignment(&cluster, "host/gpu-3", 1), ["cuda:0", "3"]);
    assert_eq!(assignment(&cluster, "host/gpu-1", 1), ["cuda:1", "1"]);
    drop(host);

    let _host = start(command.env("CUDA_VISIBLE_DEVICES", "2,0"), 2);
    assert_eq!([1, 2, 3, 4].map(|bus| driver.is_open(bus)), [false, false, true, true]);
    assert_eq!(assignment(&cluster, "host/gpu-2", 1), ["cuda:0", "2"]);
    assert_eq!(assignment(&cluster, "host/gpu-3", 1), ["cuda:1", "3"]);
    assert!(!cluster.home.path().join("host/gpu-0").exists());
}

#[test]
fn a_host_without_a_working_gpu_enrols_no_machine_in_their_place() {
    let cluster = with_buyer();
    let driver = mock_driver(&cluster);
    for (fault, reason) in [("init 802", "CUDA error 802"), ("init 100", "no NVIDIA GPU")] {
        driver.inject(fault).unwrap();
        let ended = worker(&cluster, &driver, "--data host --device all").output().unwrap();
        let message = String::from_utf8_lossy(&ended.stderr);
        assert!(ended.status.code() == Some(1) && message.contains(reason), "{message}");
        assert!(!cluster.home.path().join("host").exists());
    }
}

#[test]
fn an_exclusive_gpu_is_either_held_or_rented_out() {
    let cluster = with_buyer();
    let driver = mock_driver(&cluster);
    let [first, second] = [1, 2].map(|bus| turing(bus, ComputeMode::Exclusive));
    driver.install(&[first, second, turing(3, ComputeMode::Prohibited)]).unwrap();
    for (device, held, expected) in [
        ("auto", [true, false], ["cuda:0", "1"]),
        ("cuda:1", [false, true], ["cuda:1", "0"]),
        ("cpu", [false, false], ["cpu", "0,1"]),
    ] {
        let data = device.replace(':', "-");
        let options = format!("--data {data} --device {device}");
        let _host = start(&mut worker(&cluster, &driver, &options), 1);
        assert_eq!([1, 2].map(|bus| driver.is_open(bus)), held, "{device}");
        let gpus = expected[1].split(',').count() as u32;
        assert_eq!(assignment(&cluster, &data, gpus), expected);
    }
}
