"""The benchmarks whose figures the documents show, in the order of bench/README.md.

To add a figure, define it here and record its benchmark. A new program needs no import: it only has to print its results as a JSON object.
"""

import re
from operator import itemgetter

from .model import Benchmark, Figure, Output, span
from .owner import OWNER_BENCHMARKS
from .platform_bits import PLATFORM_BITS_BENCHMARKS
from .soak import soak_benchmark

STATE = ("coordinator/state", "proto/protocol")
LEDGER = (*STATE, "consensus", "coordinator/src", "proto/transport")
TASKS = (*LEDGER, "worker/src", "worker/tasks")
CLUSTER = (*TASKS, "cli/src", "cli/client")
TRAINING = ("compute/language", "compute/model", "kernels")
INFERENCE = ("compute/inference", "kernels", "cli/server")
SERVING = (*CLUSTER, *INFERENCE, "cli/infer", "compute/answers")
STEPS = (*CLUSTER, *TRAINING, "proto/gradients")
RESERVE_SIMULATION = (*STATE, "proto/chain/src", "cli/sender/src/plan.rs", "bench/src/reserve.rs", "bench/src/reserve")
EVERYTHING = (".",)
CONTRACTS = "proto/chain/contracts"

SMOLLM2 = "HuggingFaceTB/SmolLM2-135M-Instruct"
FINE_TUNE = f"--model {SMOLLM2} --data $GSM8K --batch 16"
LLAMA_CPP = "python3 bench/peers/inference.py $MATRIXAI /usr/share/common-licenses/GPL-3"
PEAK = "python3 bench/memory.py peak $MATRIXAI"
SPEED_EXAMPLE = "cargo build --release -p matrixai-inference --example speed"
FAMILIES = {"gemma3-4b": "Gemma 3 4B", "ministral3-3b": "Ministral 3 3B", "qwen3-vl-2b": "Qwen3-VL-2B", "qwen3.5-0.8b": "Qwen3.5-0.8B",
            "qwen3.5-35b-a3b": "Qwen3.5-35B-A3B", "gemma4-e2b": "Gemma 4 E2B", "gemma4-26b-a4b": "Gemma 4 26B-A4B", "gpt-oss-20b": "gpt-oss-20b"}
GPU_FORMATS = {"Q4_0": "Q4_0", "Q4K": "Q4_K", "Q6K": "Q6_K", "Q8_0": "Q8_0", "Bf16": "BF16"}
VM_RUNNER = "cargo build --release -p matrixai-vm --example measure"


def relative_to_short_history(output: Output, name: str) -> float:
    return float(output["totals"][-1][name] / output["totals"][0][name])


def added_percent(output: Output, name: str) -> float:
    return float(100 * (output[f"{name}_encrypted_s"] / output[f"{name}_plain_s"] - 1))


def gguf(output: Output, file_format: str) -> dict[str, dict[str, float]]:
    return [one for one in output.objects() if one["file"].endswith(f"{file_format}.gguf")][-1]


def prefill_ratio(output: Output, file_format: str) -> float:
    """Compares one format's prefill with that of the format in which llama.cpp is fastest."""
    return float(gguf(output, file_format)["prefill"]["matrixai"] / max(one["prefill"]["llama.cpp"] for one in output.objects()))


def gpu_instructions(text: str, work: str, weights: str, at_most: float) -> Figure:
    return Figure(f"{work}-{weights}".lower(), f"{text}, {GPU_FORMATS[weights]}", lambda o: o.where(work=work, format=weights)["instructions"], digits=2,
                  at_most=at_most, note=lambda o: f"baseline: {o.where(work=work, format=weights)['baseline_instructions']:.1f}")


def inner_loop(text: str, kernel: str) -> Figure:
    return Figure(kernel, f"Inner loop of {text}", lambda o: span(o.column(rf"sm_\d+ \| exact_{kernel}", 6)), digits=2)


def family_figures(family: str, model: str) -> list[Figure]:
    name = family.replace(".", "")
    return [Figure(f"{name}-decode", f"Speed of one answer of {model}", lambda o: o.where(family=family)["decode"]["ratio"], digits=2, at_least=1.3),
            Figure(f"{name}-prefill", f"Speed of prefill of {model}", lambda o: o.where(family=family)["prefill"]["ratio"], digits=2, at_least=1.6)]


def gemm_ratios(output: Output, kernel: str) -> list[float]:
    """Returns the ratios for the CPU's best instruction set, which the script prints first."""
    best = re.findall(r"(?m)^(.+), \d+ threads, ", output.text)[0]
    return span(output.numbers(rf"^{re.escape(best)}, \d+ threads, {kernel}: .* ratio #"))


def int8_speed(name: str, cpu: str, vnni: bool) -> Benchmark:
    return Benchmark(name, "fine-tuning-in-int8", "python3 bench/peers/lora.py speed $MATRIXAI $OLD/matrixai $GGUF_1B", TRAINING, [
        Figure("short", f"Speed-up over f32, {cpu}, 256 tokens", lambda o: o.column(r"135M \| 6 of 2 x 256", 5)[0], digits=2, at_least=2),
        Figure("long", f"Speed-up over f32, {cpu}, 2,048 tokens", lambda o: o.column(r"135M \| 2 of 1 x 2048", 5)[0], digits=2, at_least=1.5),
        Figure("pytorch", f"Speed-up over PyTorch, {cpu}, 256 tokens", lambda o: o.column(r"135M \| 6 of 2 x 256", 6)[0], digits=2, at_least=2.5),
    ], vnni=vnni)


BENCHMARKS = [
    Benchmark("up", "end-to-end", "$MATRIXAI up --exit --output json --data $SCRATCH/cluster", (*CLUSTER, "compute/training", "compute/proof", "kernels"), [
        Figure("total", "`matrixai up`, from its start to the receipt", lambda o: o.seconds, "s", headline=True, in_readme=True),
        Figure("measuring", "Time spent measuring the machines", lambda o: o["measuring_seconds"], "s", 1, at_most=15),
    ], runs=3),

    Benchmark("etcd", "ledger-throughput", "bench/peers/etcd.sh --no-split --binary $MATRIXAI", (*LEDGER, "bench/src/bin/etcd.rs"), [
        Figure("single", "Rate of single transfers relative to etcd's writes", lambda o: o["unary_ratio"], digits=2, at_least=2,
               note=lambda o: f"{o['unary_per_s']:,.0f}/s", headline=True, in_readme=True),
        Figure("batched", "Rate of transfers in batches of 256 relative to etcd's writes", lambda o: o["batched_ratio"], digits=1, at_least=25,
               note=lambda o: f"{o['batched_per_s']:,.0f}/s", headline=True),
        Figure("cpu", "CPU time of a single transfer, summed over the coordinators", lambda o: o["unary_cpu_us_per_op"], "µs", at_most=90),
    ], reports_misses=True),
    Benchmark("orders", "ledger-throughput", "load --orders --rate 20000 --seconds 15 --binary $MATRIXAI", LEDGER, [
        Figure("p99", "Latency (p99) at 20,000 orders per second", lambda o: o["p99_ms"], "ms", at_most=10),
    ], reports_misses=True),

    Benchmark("chaos", "failures-and-recovery", "chaos --kills 50 --binary $MATRIXAI", (*LEDGER, "bench/src/chaos"), [
        Figure("median", "Median pause after the leading coordinator is killed", lambda o: o["failover_p50_ms"], "ms", at_most=600, headline=True, in_readme=True),
        Figure("lost", "Acknowledged commands lost or applied twice under faults", lambda o: o["lost"] + o["doubled"], at_most=0,
               note=lambda o: f"of {o['acknowledged']:,}", headline=True),
        Figure("longest", "Longest pause after the leader is killed", lambda o: o["failover_max_ms"], "ms", at_most=1000),
        Figure("partition", "Longest pause after the leader is disconnected", lambda o: o["cut_max_ms"], "ms", at_most=1500),
    ], reports_misses=True),
    Benchmark("upgrade", "failures-and-recovery", "chaos --kills 0 --rate 100 --upgrade-from $OLD/matrixai --binary $MATRIXAI", (*LEDGER, "coordinator/rules"), [
        Figure("pause", "Pause during a rolling upgrade", lambda o: o["upgrade_pause_ms"], "ms", at_most=5000),
    ], reports_misses=True),
    Benchmark("outages", "failures-and-recovery", "sudo python3 bench/outages.py $MATRIXAI", CLUSTER, [
        Figure("restarts", "Rented tasks restarted by outages of up to 120 s", lambda o: sum(o["rented"][f"outage_{s}_s"]["starts"] - 1 for s in (8, 20, 120)), at_most=0),
        Figure("resume", "Time until clients resume after their coordinator fails", lambda o: span(o["dead"][f"{of}_s"] for of in ("run", "logs", "wait", "fetch")),
               "s", 1, at_most=15),
    ], reports_misses=True),

    Benchmark("tolerance", "dishonest-coordinators", "python3 bench/compare.py $OLD $RELEASE 2 load-tolerant jobs-tolerant", LEDGER, [
        Figure("transfers", "Rate of transfers relative to no tolerance", lambda o: o.number(r"^load-tolerant\.per_s: .* ratio #"), digits=2, at_least=0.55),
        Figure("jobs", "Rate of small jobs relative to no tolerance", lambda o: o.number(r"^jobs-tolerant\.jobs_per_s: .* ratio #"), digits=2, at_least=0.55),
    ]),

    soak_benchmark(CLUSTER),

    Benchmark("reserve-gas", "the-reserve-contract", f"deploy/chain/build.sh && env PYTHONPATH={CONTRACTS} python3 {CONTRACTS}/tests/gas.py",
              (CONTRACTS, f"{CONTRACTS}/tests", "deploy/chain"), [
        Figure("first_sweep", "Gas for the first sweep of a pay-in address", itemgetter("first_sweep"), at_most=200_000),
        Figure("later_sweep", "Gas for a later sweep", itemgetter("later_sweep"), at_most=200_000),
        Figure("one_sender", "Gas for a withdrawal that one sender requests and pays", itemgetter("withdrawal_one_sender"), at_most=250_000),
        Figure("two_senders", "The same if another sender pays it", itemgetter("withdrawal_two_senders"), at_most=250_000),
        Figure("empty_senders", "The same if neither sender has any tokens", itemgetter("withdrawal_two_empty_senders"), at_most=250_000),
    ]),
    Benchmark("reserve-contract-faults", "the-reserve-contract",
              f"env MATRIXAI_TEST_FULL_CAMPAIGNS=1 python3 -m pytest -q -rA -p no:cacheprovider {CONTRACTS}/tests/test_faults.py -k planted",
              (CONTRACTS, f"{CONTRACTS}/tests"), [
        Figure("undetected", "Faults planted in the contract that its tests do not detect", lambda o: len(re.findall(r"(?m)^(?:FAILED|ERROR) ", o.text)), at_most=0,
               note=lambda o: f"{o.number(r'# passed'):.0f} detected"),
    ], reports_misses=True),

    Benchmark("reserve_soak", "pay-ins-and-withdrawals-under-faults", "python3 bench/reserve_soak.py $MATRIXAI --minutes 30",
              (*LEDGER, "proto/chain", "cli/sender", "cli/client/src/reserve", "deploy/chain"), [
        Figure("violations", "Shortfalls and lost or doubled payments in 30 minutes against ethrex", lambda o: len(o["violations"]), at_most=0,
               note=lambda o: f"{o['pay_ins']:,} pay-ins, {o['withdrawals']:,} withdrawals, {sum(o['faults'].values()):,} faults"),
        Figure("credit", "Longest time from a sweep's finality to a spendable balance", lambda o: o["credit_s"]["max"], "s", 1, at_most=10,
               note=lambda o: f"median {o['credit_s']['median']:.1f} s"),
    ], reports_misses=True),
    Benchmark("reserve-credit", "pay-ins-and-withdrawals-under-faults", "python3 bench/reserve_soak.py $MATRIXAI --minutes 2 --no-faults",
              (*LEDGER, "proto/chain", "cli/sender", "deploy/chain"), [
        Figure("credit", "The same without faults", lambda o: o["credit_s"]["max"], "s", 1, at_most=10,
               note=lambda o: f"median {o['credit_s']['median']:.1f} s of {o['pay_ins']:,} pay-ins"),
    ], reports_misses=True),

    Benchmark("reserve-sim", "a-simulated-backed-network", "sim --reserve --seeds 10000 --keep-going", RESERVE_SIMULATION, [
        Figure("violations", "Runs with a shortfall, or with a lost or doubled pay-in or withdrawal", lambda o: o["violations"], at_most=0,
               note=lambda o: f"{o['seeds']:,} runs, {o['cases']['reserve.paid_in']:,} pay-ins, {o['cases']['reserve.paid']:,} withdrawals"),
    ], reports_misses=True),
    Benchmark("reserve-restores", "a-simulated-backed-network", "sim --restores --seeds 1000 --keep-going", RESERVE_SIMULATION, [
        Figure("violations", "Runs with restores that pay a withdrawal twice or leave a gap unreported", lambda o: o["violations"], at_most=0,
               note=lambda o: f"{o['restores']:,} restores, {o['cases']['reserve.unexplained']:,} forgotten withdrawals"),
    ], reports_misses=True),
    Benchmark("reserve-faults", "a-simulated-backed-network", "sim --classic-faults --seeds 100", RESERVE_SIMULATION, [
        Figure("missed", "Planted classic faults that the simulation misses", lambda o: o["missed"], at_most=0, note=lambda o: f"of {o['planted']}"),
    ], reports_misses=True),

    Benchmark("apply", "state-machine-and-storage", "apply", STATE, [
        Figure("single", "Transfers applied by one thread", lambda o: o["transfers_per_s"] / 1e6, "M/s", 2, at_least=1),
        Figure("two_phase", "Two-phase transfers applied by one thread", lambda o: o["two_phase_per_s"] / 1e6, "M/s", 2, at_least=0.8),
    ]),
    Benchmark("snapshot", "state-machine-and-storage", "snapshot", STATE, [
        Figure("slowest", "Slowest log entry during a snapshot", lambda o: o["cpu_ms_max_with_snapshot"], "ms", 1, at_most=10),
        Figure("job", "Memory for each job", lambda o: o["bytes_per_job"], "bytes"),
    ]),
    Benchmark("swarm", "state-machine-and-storage", "swarm --workers 20000 --tolerate 1 --seconds 600 --binary $MATRIXAI", (*LEDGER, "proto/src/heartbeat"), [
        Figure("cpu", "Cores that four coordinators with `--tolerate 1` need for 20,000 idle machines", lambda o: o["cpu_cores"], digits=2),
        # Each coordinator gets 1,500 heartbeats per second from 20,000 machines, and one per minute from each of 100,000.
        Figure("scaled", "The same, scaled to the heartbeats of 100,000 machines", lambda o: o["cpu_cores"] * (100_000 / 60) / 1_500, digits=2, at_most=1),
        Figure("leader", "Changes of leader in ten minutes with those machines", lambda o: o["leader_changes"], at_most=0),
    ], reports_misses=True),
    Benchmark("idle", "state-machine-and-storage", "python3 bench/idle.py $MATRIXAI", LEDGER, [
        Figure("growth", "Daily growth of an idle coordinator's data", lambda o: o["bytes_per_day"] / 1e6, "MB", 1, at_most=10),
    ], reports_misses=True),

    Benchmark("history", "long-histories", "history --binary $MATRIXAI", CLUSTER, [
        Figure("memory", "A coordinator's peak memory up to 300,000 jobs", lambda o: o["totals"][1]["memory_mib"], "MiB", at_most=300),
        Figure("memory_long", "The same up to ten million jobs", lambda o: o["totals"][-1]["memory_mib"], "MiB", at_most=300),
        Figure("restart", "Restart after `kill -9` at ten million jobs, relative to 20,000", lambda o: relative_to_short_history(o, "restart_s"), digits=1, at_most=3,
               note=lambda o: f"{o['totals'][-1]['restart_s']:.1f} s"),
        Figure("queries", "The same for `ps`, `job show` by prefix and by name, and a filtered list",
               lambda o: span(relative_to_short_history(o, f"{name}_ms") for name in ("ps", "prefix", "name", "filtered")), digits=1, at_most=2),
        Figure("disk", "Disk for an empty job's record and its index entries", lambda o: o["totals"][-1]["record_bytes_per_job"], "bytes"),
    ], reports_misses=True),
    Benchmark("artifact-catalog", "long-histories", "python3 bench/artifacts.py $MATRIXAI", CLUSTER, [
        Figure("start", "Start-up with a million artifacts", lambda o: o["start_s"], "s", 2, at_most=5),
        Figure("memory", "Peak memory meanwhile", lambda o: o["memory_mib"], "MiB", at_most=300),
        Figure("disk", "Disk for a small private artifact, beyond its size", lambda o: o["overhead_bytes"], "bytes"),
    ]),
    Benchmark("archive-epochs", "long-histories", "archive --epochs 39420000", CLUSTER, [
        Figure("open", "Opening an archive of ten years of epochs", lambda o: o["open_s"], "s", 2, at_most=5),
        Figure("memory", "Memory of the process that has written and opened it", lambda o: o["memory_mib"], "MiB"),
    ]),
    Benchmark("flood", "long-histories", "flood --binary $MATRIXAI", CLUSTER, [
        Figure("state", "Growth of the state in ten minutes of flooding by unfunded accounts", lambda o: o["state_growth_mib"], "MiB", 1, at_most=16),
        Figure("disk", "Growth of the disk meanwhile", lambda o: o["disk_growth_mib"], "MiB", 1, at_most=16),
        Figure("funded", "Failed jobs of a funded account meanwhile", lambda o: o["funded_failed"], at_most=0, note=lambda o: f"{o['funded_completed']:,} completed"),
    ], reports_misses=True),

    Benchmark("team-rules", "teams", "sh -c 'MATRIXAI_TEST_FULL_CAMPAIGNS=1 cargo test --workspace --tests -- --nocapture random_commands_stay two_hundred_members 2>&1'", STATE, [
        Figure("commands", "Random commands without spending beyond a budget or an act beyond a role",
               lambda o: o.number("outcomes of # commands"), at_least=100_000),
        Figure("shares", "Largest deviation from its weight of one of 200 members in 10 teams on 60 machines",
               lambda o: o.number("member's share: # %"), "%", 1, at_most=10),
    ]),
    Benchmark("revocation", "teams", "sh -c 'cargo test --workspace --tests teams::members_use -- --nocapture 2>&1'", CLUSTER, [
        Figure("shell", "From `access revoke` until an open shell ends", lambda o: o.number("the shell ended # s"), "s", 1, at_most=5),
    ]),
    Benchmark("usage-report", "teams", "sh -c 'MATRIXAI_REPORT_JOBS=1000000 cargo test --release -p matrixai-coordinator --lib a_months_report -- --nocapture 2>&1'", LEDGER, [
        Figure("time", "A month's usage report over a million jobs", lambda o: o["report_s"], "s", 2, at_most=2),
        Figure("difference", "Its difference from the statement", lambda o: o["difference"], at_most=0),
    ]),

    Benchmark("executor", "python", "python3 bench/executor.py target/debug/matrixai", ("sdk/python/src", "cli/infer", "proto/streams", "worker/ssh"), [
        Figure("round-trip", "Round trip of a trivial call relative to Dask", lambda o: o["round_trip_ms"] / o["dask_round_trip_ms"], digits=2, at_most=1,
               note=lambda o: f"{o['round_trip_ms']:.1f} and {o['dask_round_trip_ms']:.1f} ms"),
        Figure("rate", "Trivial calls per second relative to Dask", lambda o: o["calls_per_s"] / o["dask_calls_per_s"], digits=1, at_least=1,
               note=lambda o: f"{o['calls_per_s']:,.0f} and {o['dask_calls_per_s']:,.0f}"),
        Figure("search", "Time of a grid search relative to `loky`", lambda o: o["search_ratio"], digits=2, at_most=1.1,
               note=lambda o: f"{o['first_search_ratio']:.2f} from a cold start, fits of {o['fit_s']:.1f} s"),
        Figure("scores", "Searches whose scores differ", lambda o: o["different_scores"], at_most=0),
        Figure("transfers", "Transfers of a 200 MB argument for 1,000 calls on two machines", lambda o: o["transfers"], at_most=2),
        Figure("faults", "Calls lost or wrong of 10,000, with a worker and the leader killed", lambda o: o["wrong_calls"], at_most=0),
        Figure("vanished", "Time until the job of a vanished script ends", lambda o: o["vanished_s"], "s", at_most=70),
    ]),

    Benchmark("market", "market", "market --commands 200000 --rounds 3", STATE, [
        Figure("queries", "Commands matched when orders have queries", lambda o: o["query_orders_per_s"] / 1e6, "M/s", 2, at_least=0.5),
        Figure("applied", "Commands without queries, through the state machine", lambda o: o["plain_apply_per_s"] / 1e6, "M/s", 2, at_least=1),
        Figure("explain", "`market explain` with 100,000 offers", lambda o: o["explain_ms"], "ms", at_most=50),
    ]),

    Benchmark("tasks", "tasks-and-scheduling", "tasks --binary $MATRIXAI", TASKS, [
        Figure("rate", "Rate of empty tasks in an array job", lambda o: o["tasks_per_s"] / 1e6, "M/s", 2, at_least=1, headline=True),
    ], reports_misses=True),
    Benchmark("spawn", "tasks-and-scheduling", "tasks --kind spawn --tasks 20000 --workers 1 --slots 2 --binary $MATRIXAI", TASKS, [
        Figure("ratio", "Rate of process starts relative to spawning directly", lambda o: o["spawn_ratio"], digits=2, at_least=0.95),
    ], reports_misses=True),
    Benchmark("hyperqueue", "tasks-and-scheduling", "bench/peers/hyperqueue.sh $MATRIXAI", TASKS, [
        Figure("rate", "Processes per second with two slots", lambda o: o["tasks_per_s"], note=lambda o: f"HyperQueue: {o['hyperqueue_per_s']:,}"),
    ]),
    Benchmark("jobs", "tasks-and-scheduling", "jobs --timed 300 --binary $MATRIXAI", TASKS, [
        Figure("rate", "Single-task jobs per second", lambda o: o["jobs_per_s"], at_least=10_000, headline=True, in_readme=True),
        Figure("start", "Median time from a job's submission to its start", lambda o: o["start_p50_ms"], "ms", at_most=3),
    ], reports_misses=True),
    Benchmark("jobs-relative", "tasks-and-scheduling", "python3 bench/compare.py $OLD $RELEASE 3 jobs jobs-retiring", TASKS, [
        Figure("release", "Rate of small jobs relative to release 68daf1fa", lambda o: o.number(r"^jobs\.jobs_per_s: .* ratio #"), digits=2, at_least=1.3),
        Figure("retirement", "The same relative to keeping closed jobs in the state", lambda o: o.number(r"^jobs-retiring\.jobs_per_s: .* ratio #"),
               digits=2, at_least=0.9),
    ]),
    Benchmark("jobs-sustained", "tasks-and-scheduling", "jobs --jobs 60000 --binary $MATRIXAI", TASKS, [
        Figure("rate", "Single-task jobs per second in a longer run", lambda o: o["jobs_per_s"], in_readme=True),
    ], reports_misses=True),
    Benchmark("place", "tasks-and-scheduling", "place", STATE, [
        Figure("rate", "Leases per second with 10⁴ to 10⁶ live tasks", lambda o: span(o["placements_per_s"].values()), at_least=100_000),
    ]),
    Benchmark("makespan", "tasks-and-scheduling", "makespan --trials 60", (*STATE, "worker/src", "bench/src/makespan.rs"), [
        Figure("unequal", "Makespan on machines of different speeds", lambda o: o["heterogeneous"][0], digits=3, at_most=1.025),
        Figure("lost", "Makespan when two machines are lost", lambda o: o["deaths"][0], digits=3, at_most=1.025),
        Figure("away", "The same with `--away 0`", lambda o: o["deaths_without_waiting"][0], digits=3, at_most=1.025),
        Figure("cores", "Makespan with eight cores and occasional long tasks", lambda o: o["cores"][0], digits=3, at_most=1.05),
    ]),

    Benchmark("containers", "containers-and-data", "python3 bench/containers.py $MATRIXAI start rate artifacts", (*CLUSTER, "worker/container", "worker/images"), [
        Figure("start", "Time to the first output in a cached image", lambda o: o["start"]["first_line_s"], "s", 2, at_most=1),
        Figure("upload", "Upload of 2 GiB to three coordinators", lambda o: o["artifacts"]["mb_per_s"]["up"], "MB/s", at_least=300,
               note=lambda o: f"baseline: {o['artifacts']['mb_per_s']['cp_sha256sum']:,}"),
    ], reports_misses=True),
    Benchmark("data", "containers-and-data", "python3 bench/data.py $MATRIXAI bucket shards", (*CLUSTER, "worker/buckets", "cli/texts"), [
        Figure("bucket", "Speed of reading 4 GiB from a bucket relative to rclone", lambda o: o["bucket"]["large_rclone_s"] / o["bucket"]["large_job_s"],
               digits=1, at_least=0.8),
        Figure("tokenize", "Speed of preparing texts relative to `datasets`", lambda o: o["shards"]["mib_per_s"] / o["shards"]["datasets_mib_per_s"],
               digits=1, at_least=1),
    ]),
    Benchmark("shared-input", "containers-and-data",
              "sh -c 'MATRIXAI_INPUT_MIB=1024 cargo test --config bench/optimised.toml --test cluster six_machines_share -- --nocapture 2>&1'", CLUSTER, [
        Figure("sent", "Data that the coordinators send when six machines share 1 GiB", lambda o: o.number("coordinators sent # times"), "GiB", 2, at_most=1.5),
    ]),
    Benchmark("encryption", "containers-and-data", "python3 bench/encryption.py $MATRIXAI", (*STEPS, "proto/encryption"), [
        Figure("transfer", "Time that encryption adds to a round trip of 1 GiB", lambda o: added_percent(o, "round_trip"), "%", at_most=10),
        Figure("fine_tune", "Time that encryption adds to a fine-tune", lambda o: added_percent(o, "fine_tune"), "%", at_most=25),
    ]),

    Benchmark("streams", "shells-and-ports", "sudo python3 bench/streams.py $MATRIXAI", ("proto/streams", "worker/ssh", "cli/client"), [
        Figure("ssh", "Time for `ssh JOB -- true`", lambda o: span(one["ssh_s"] for one in o.objects() if "ssh_s" in one), "s", 2, at_most=1),
    ]),
    Benchmark("ports", "shells-and-ports", "sudo python3 bench/ports.py $MATRIXAI", ("proto/streams", "worker/ssh", "cli/client"), [
        Figure("limited", "Relayed port relative to `ssh -L`, at 100 Mbit/s", lambda o: o.where(uplink="100mbit", direct=False)["ratio"], digits=2, at_least=0.4),
        Figure("unlimited", "The same on an unlimited link", lambda o: o.where(uplink="unlimited", direct=False)["ratio"], digits=2, at_least=0.4),
    ]),

    Benchmark("tables", "training-on-tables", "cargo build --release -p matrixai-tables --example accuracy && python3 bench/tables.py $RELEASE/examples/accuracy",
              ("cli/tables", "compute/training"), [
        Figure("accuracy", "Mean accuracy minus scikit-learn's, in percentage points", lambda o: o.number("^mean difference #"), digits=2, at_least=-1),
    ]),

    Benchmark("pytorch", "language-models", "python3 bench/peers/pytorch.py $MATRIXAI", TRAINING, [
        Figure("lora", "Speed of LoRA fine-tuning relative to PyTorch", lambda o: o.column("SmolLM2-135M, LoRA", 5)[0], digits=2, at_least=1,
               headline=True, in_readme=True),
        Figure("full", "Speed of training all weights relative to PyTorch", lambda o: o.column(r"10\.8 M, full", 5)[0], digits=2, at_least=1.4,
               headline=True, in_readme=True),
        Figure("gpt2", "Ten steps of GPT-2", lambda o: o.column("GPT-2 124M, full", 2)[0], "s", 1, at_most=20),
    ]),
    Benchmark("rounds", "language-models", "python3 bench/language.py $MATRIXAI 2700", (*CLUSTER, *TRAINING), [
        Figure("speedup", "Throughput of three workers relative to one", lambda o: o["speedup"], digits=2, at_least=2.7),
        Figure("one", "Loss after 2,700 steps on one worker", lambda o: o["one"]["curve"][-1][1], digits=2, note=lambda o: f"{o['one']['curve'][-1][0]:.0f} s"),
        Figure("three", "The same on three, in the planned number of rounds", lambda o: o["three"]["curve"][-1][1], digits=2,
               note=lambda o: f"{o['three']['curve'][-1][0]:.0f} s"),
    ]),
    Benchmark("two-rounds", "language-models", "python3 bench/language.py $MATRIXAI 2700 2", (*CLUSTER, *TRAINING), [
        Figure("three", "The same on three, in two rounds", lambda o: o["three"]["curve"][-1][1], digits=2, note=lambda o: f"{o['three']['curve'][-1][0]:.0f} s"),
    ]),
    Benchmark("round-losses", "language-models", "cargo run --release -p matrixai-texts --example rounds -- 900 1,4,1,1,0 3,4,3,1,0 3,4,3,1,0,carried",
              (*TRAINING, "cli/texts"), [
        Figure("one", "Loss after 900 steps on one machine", lambda o: o.number("^1,4,1,1,0: #"), digits=2),
        Figure("three", "The same examples on three, in three rounds", lambda o: o.number("^3,4,3,1,0: #"), digits=3),
        Figure("carried", "The same, carrying AdamW's moments across rounds", lambda o: o.number("^3,4,3,1,0,carried: #"), digits=3),
    ]),

    int8_speed("int8-vnni", "with VNNI", vnni=True),
    int8_speed("int8-no-vnni", "without VNNI", vnni=False),
    Benchmark("lora-tuning", "fine-tuning-in-int8", "python3 bench/peers/lora.py tuning $MATRIXAI $OLD/matrixai", TRAINING, [
        Figure("short", "Faster precision relative to `68daf1fa`, 256 tokens", lambda o: o.where(sequence=256)["over_older"], digits=2, at_least=1.15),
        Figure("long", "The same at 2,048 tokens", lambda o: o.where(sequence=2048)["over_older"], digits=2, at_least=1.15),
        Figure("pytorch_short", "Faster precision relative to PyTorch, 256 tokens", lambda o: o.where(sequence=256)["over_pytorch"], digits=2),
        Figure("pytorch_long", "The same at 2,048 tokens", lambda o: o.where(sequence=2048)["over_pytorch"], digits=2),
    ]),
    Benchmark("int8-loss", "fine-tuning-in-int8", f"python3 bench/peers/lora.py loss $MATRIXAI $TEXTS {SMOLLM2}", TRAINING, [
        Figure("ratio", "Validation loss relative to f32, for three seeds", lambda o: span(o.column(r"\S+ \| \d+", 5)), digits=3, at_most=1.01),
    ], reports_misses=True),
    Benchmark("memory-135m", "fine-tuning-in-int8",
              f"{PEAK} {SMOLLM2} --precision int8 --recompute && {PEAK} {SMOLLM2} --precision int8 --no-recompute", TRAINING, [
        Figure("peak", "Peak memory with `--recompute`", lambda o: o.where(recompute=True)["peak_gib"], "GiB", 2, at_most=1.3,
               note=lambda o: f"{o.where(recompute=False)['peak_gib']:.2f} without"),
        Figure("time", "Time with `--recompute` relative to without", lambda o: o.where(recompute=True)["step_s"] / o.where(recompute=False)["step_s"],
               digits=2, at_most=1.5),
    ]),
    Benchmark("memory-1b", "fine-tuning-in-int8", f"{PEAK} $GGUF_1B --precision int8 --recompute", TRAINING, [
        Figure("peak", "Peak memory of a 1.1B model", lambda o: o["peak_gib"], "GiB", 2, at_most=3.3),
    ]),
    Benchmark("memory-8b", "fine-tuning-in-int8", f"{PEAK} $GGUF_8B --precision int8 --recompute --threads 1", TRAINING, [
        Figure("peak", "Peak memory of an 8B model, on one thread", lambda o: o["peak_gib"], "GiB", 2, at_most=12),
    ]),

    Benchmark("steps-equal", "step-synchronous-training", f"python3 bench/steps.py $MATRIXAI 0.5,0.5,0.5 -- {FINE_TUNE} --steps 48", STEPS, [
        Figure("speedup", "Estimated speed-up of a fine-tune on three half-core workers over one", lambda o: o["speedup_over_fastest"], digits=2, at_least=2.5,
               headline=True),
    ]),
    Benchmark("steps-unequal", "step-synchronous-training", f"python3 bench/steps.py $MATRIXAI 0.8,0.5,0.25 -- {FINE_TUNE} --steps 100", STEPS, [
        Figure("efficiency", "Share of three unequal workers' summed speed that is used", lambda o: o["speed_used"], digits=3, at_least=0.85),
        Figure("verification", "Cost of verification relative to training", lambda o: 100 * o["verification"], "%", 1, at_most=10),
        Figure("plan", "Planned time relative to real time", lambda o: o["planned_s"] / o["seconds"], digits=2, at_least=0.7, at_most=1.5),
    ]),
    Benchmark("steps-simulated", "step-synchronous-training", "cargo run -p matrixai-gradients --example simulate", ("proto/gradients",), [
        Figure("lora", "Simulated speed-up of LoRA, 135 M parameters", lambda o: o.column(r"LoRA, 135 M \| 64", 5)[0], digits=1),
        Figure("full", "Simulated speed-up of training all weights, 10 M parameters", lambda o: o.column(r"full, 10 M \| 64", 5)[0], digits=1),
        Figure("rounds", "The same in rounds", lambda o: o.column(r"full, 10 M \| 64", 6)[0], digits=1),
    ]),

    Benchmark("grpo-gain", "dpo-and-grpo", "python3 bench/peers/post_training.py gain $MATRIXAI", (*TRAINING, "compute/inference", "compute/rewards"), [
        Figure("reward", "Reward with 12 prompts in a step", lambda o: span(o.numbers(r"^seed \d+: from \S+ to #")), digits=3, at_least=0.305),
    ], reports_misses=True),
    Benchmark("grpo-reward", "dpo-and-grpo", "python3 bench/peers/post_training.py reward $MATRIXAI", (*TRAINING, "compute/inference", "compute/rewards"), [
        Figure("reward", "Reward with 4 prompts in a step", lambda o: span(o.column(r"\d+", 1)), digits=3,
               note=lambda o: "trl: {:.3f} to {:.3f}".format(*span(o.column(r"\d+", 4)))),
    ], reports_misses=True),
    Benchmark("grpo-speed", "dpo-and-grpo", "python3 bench/peers/post_training.py speed $MATRIXAI", (*TRAINING, "compute/inference"), [
        Figure("f32", "Speed of GRPO in f32 relative to trl", lambda o: o.number(r"^MatrixAI in f32: \S+ s, # times"), digits=1, at_least=3),
    ]),
    Benchmark("python-reward", "dpo-and-grpo", f"python3 bench/python_rewards.py target/debug/matrixai {SMOLLM2}", (*STEPS, "compute/rewards"), [
        Figure("rented", "Time of a rented GRPO step with a Python reward relative to the same built-in reward", itemgetter("rented_ratio"), digits=2,
               at_most=1.1),
        Figure("here", "The same with `--here`", itemgetter("here_ratio"), digits=2, at_most=1.1),
        Figure("adapters", "Different adapters among those trainings", itemgetter("adapters"), at_most=1),
    ], reports_misses=True),
    Benchmark("large-pairs", "dpo-and-grpo", f"python3 bench/memory.py pairs $MATRIXAI {SMOLLM2}", ("cli/texts", "cli/client"), [
        Figure(name, f"Peak memory of {name.upper()} with 400 MB of data", itemgetter(f"{name}_peak_gib"), "GiB", 2) for name in ("dpo", "grpo")
    ]),
    Benchmark("number-reward", "dpo-and-grpo", "python3 bench/peers/number_reward.py $MATH500", ("compute/rewards",), [
        Figure("disagreement", "Disagreement of the reward `number` with math-verify", lambda o: o["number"]["disagreement_percent"], "%", 1, at_most=1,
               note=lambda o: f"of {o['number']['accepted']} prompts"),
        Figure("left-out", "Prompts that it leaves out although their answer is one number", lambda o: o["number"]["numbers_left_out"], at_most=0),
    ], reports_misses=True),
    Benchmark("dpo", "dpo-and-grpo", "python3 bench/peers/post_training.py dpo $MATRIXAI $GSM8K", TRAINING, [
        Figure("f32", "Largest difference from trl's DPO loss, in f32", lambda o: o.number(" # % for f32"), "%", 2, at_most=1),
        Figure("int8", "The same in int8", lambda o: o.number(" # % for int8"), "%", 1, at_most=1),
    ], reports_misses=True),

    Benchmark("llama-135m", "inference", f"{LLAMA_CPP} $GGUFS/SmolLM2-135M*-Q*.gguf --repeats 2", INFERENCE, [
        Figure("decode", "Speed of generating one answer relative to llama.cpp", lambda o: gguf(o, "Q4_K_M")["decode"]["ratio"], digits=2, at_least=1.1,
               headline=True),
        Figure("prefill", "Speed of prefill", lambda o: prefill_ratio(o, "Q4_K_M"), digits=2, at_least=1.6),
        Figure("streams", "Speed of 16 concurrent answers", lambda o: gguf(o, "Q4_K_M")["streams"]["ratio"], digits=2, at_least=1.2),
        Figure("perplexity", "Difference in perplexity", lambda o: 100 * (gguf(o, "Q4_K_M")["perplexity"]["ratio"] - 1), "%", 2, at_least=-0.5, at_most=0.5),
    ]),
    Benchmark("llama-1b", "inference", f"{LLAMA_CPP} $GGUFS/random-1b-Q*.gguf --repeats 2", INFERENCE, [
        Figure("decode", "Speed of one answer of a 1.1B model", lambda o: gguf(o, "Q4_K_M")["decode"]["ratio"], digits=2, at_least=1.1),
        Figure("prefill", "Speed of that model's prefill in Q8_0", lambda o: prefill_ratio(o, "Q8_0"), digits=2, at_least=1.6),
    ]),
    Benchmark("family-speed", "inference", f"{SPEED_EXAMPLE} && python3 bench/peers/family_speed.py target/release/examples/speed --repeats 1",
              ("compute/inference", "compute/model", "kernels", "bench/peers/family_shapes.py", "bench/peers/random_families.py"),
              [figure for family, model in FAMILIES.items() for figure in family_figures(family, model)], reports_misses=True),
    Benchmark("second-turn", "inference", "python3 bench/peers/second_turn.py $MATRIXAI", (*INFERENCE, "compute/model", "cli/texts"), [
        Figure("time", "Time to the first token of a hybrid model's second turn on 8,000 tokens, relative to the first turn", itemgetter("ratio"),
               digits=3, at_most=0.1, note=lambda o: f"{o['second']['cached_tokens']:,} of {o['second']['prompt_tokens']:,} tokens cached"),
        Figure("answer", "Second answers that differ from a fresh server's", itemgetter("answers_differ"), at_most=0),
    ], reports_misses=True),
    Benchmark("families", "inference", "python3 bench/peers/decoders.py $MATRIXAI --converter $LLAMA_CPP_SOURCE",
              (*INFERENCE, *TRAINING, "cli/texts", "bench/peers/families.py", "bench/peers/decoder_cases.py"), [
        Figure("scores", "Largest relative error of any decoder's log probabilities, beside transformers", lambda o: 1e6 * o["largest_score_error"],
               "× 10⁻⁶", 1, at_most=100, note=lambda o: f"{o['files']} files"),
        Figure("losses", "The same for losses", lambda o: 1e6 * o["largest_loss_error"], "× 10⁻⁶", 1, at_most=100),
        Figure("gradients", "The same for an adapter's gradients", lambda o: 1e6 * o["largest_gradient_error"], "× 10⁻⁶", 1, at_most=100),
        Figure("bits", "Decoders whose bits depend on the batch or on recomputation", lambda o: o["files_with_other_bits"], at_most=0),
        Figure("failures", "Decoders for which a command fails", lambda o: o["files_with_failures"], at_most=0),
    ], reports_misses=True),
    Benchmark("encoders", "inference", "python3 bench/peers/encoders.py $MATRIXAI", (*INFERENCE, "compute/model", "cli/texts"), [
        Figure("embeddings", "Largest difference of embeddings from sentence-transformers", lambda o: span(1e6 * one["gap"] for one in o.objects(kind="embedder")),
               "× 10⁻⁶", 1, at_most=10),
        Figure("scores", "The same for a reranker's scores", lambda o: 1e6 * o.where(kind="reranker")["gap"], "× 10⁻⁶", 1, at_most=10),
        Figure("bits", "Encoders whose bits depend on the threads or the batch", lambda o: o["models_with_other_bits"], at_most=0),
    ], reports_misses=True),

    Benchmark("inference", "inference-on-the-market", "sudo python3 bench/inference.py $MATRIXAI batch latency stages layers", SERVING, [
        Figure("batch", "Share of three workers' summed speed, for 10,000 requests", lambda o: o.where(case="batch")["speed_used"][0], digits=2, at_least=0.9),
        Figure("checks", "CPU time of the checks relative to the answers", lambda o: 100 * o.where(case="batch")["verification"], "%", 1, at_most=6),
        Figure("latency", "Delay that renting adds to the first token", lambda o: o["rented_ms"] - o["here_ms"], "ms", 1, at_most=50),
        Figure("layers", "Speed-up of four stages, for a random model", lambda o: o.where(case="layers")["speedup"], digits=2, at_least=3),
        Figure("stages", "The same for SmolLM2-135M", lambda o: o.where(case="stages")["speedup"], digits=2, at_least=3),
    ]),

    Benchmark("gateway", "the-gateway", "python3 bench/gateway.py $MATRIXAI kills fairness", (*SERVING, "cli/gateway"), [
        Figure("restart", "Time from `kill -9` to the next answer", lambda o: span(o.where(case="kills")["seconds"]), "s", 1, at_most=10),
        Figure("fairness", "A key's median latency beside 64 other requests, relative to idle",
               lambda o: span(o[load]["median_ratio"] for load in ("generating", "reading")), digits=2, at_most=3),
    ]),
    Benchmark("agents", "the-gateway", "env MATRIXAI_BIN=$MATRIXAI .ci/agents", ("cli/server", "cli/texts", "compute/inference"), [
        Figure("codex", "Cached share of Codex CLI's second prompt", lambda o: o.number(r"^Codex CLI: .*\(# %\)"), "%", 1, at_least=90),
        Figure("claude", "Cached share of Claude Code's second prompt", lambda o: o.number(r"^Claude Code: .*\(# %\)"), "%", 1, at_least=90),
    ]),

    Benchmark("gemm", "kernels", "bench/peers/gemm.sh $MATRIXAI 3", ("kernels",), [
        Figure("igemm", "`igemm` relative to oneDNN", lambda o: gemm_ratios(o, "igemm"), digits=2, at_least=1),
        Figure("fgemm", "`fgemm` with FMA relative to OpenBLAS", lambda o: gemm_ratios(o, "fgemm fma=1"), digits=2, at_least=0.7),
    ]),

    Benchmark("gpu-counts", "gpu-kernels",
              "env MATRIXAI_TEST_8B_SHAPES=1 cargo test -p matrixai-kernels -p matrixai-devices --test gpu counts::",
              ("kernels", "compute/inference", "compute/devices/tests/gpu/counts.rs"), [
        *(gpu_instructions("Instructions per multiply-add in decoding", "Decoding", weights, 3) for weights in GPU_FORMATS),
        *(gpu_instructions("The same in a prefill of 512 tokens", "Prefill", weights, 0.45 if weights == "Q6K" else 0.3) for weights in GPU_FORMATS if weights != "Bf16"),
        gpu_instructions("The same in the forward pass of `int8` training", "Int8Forward", "Bf16", 0.3),
        *(gpu_instructions("The same in its backward pass", "Int8Backward", weights, 0.3) for weights in ("Bf16", "Q4K")),
        Figure("differences", "Results of these products that differ from the CPU's, in both variants", lambda o: sum(one.get("differences", 0) for one in o.objects()),
               at_most=0, note=lambda o: f"of {sum(one.get('results', 0) for one in o.objects()):,}"),
        Figure("sectors", "Bytes of the sectors that a token reads, relative to the weights and the KV cache", itemgetter("sector_ratio"), digits=2, at_most=1.15),
        Figure("launches", "Launches by the host for a token", itemgetter("host_launches"), at_most=3,
               note=lambda o: f"{o['kernels']} kernels, {o['node_updates']} updated nodes"),
    ]),
    Benchmark("gpu-machine-code", "gpu-kernels", "env 'CUDA_ARCHITECTURES=75 86 120' kernels/cuda/build.sh products", ("kernels/cuda",), [
        Figure("spills", "Bytes of registers that the tuned products spill", lambda o: sum(o.column(r"sm_\d+", 3)), at_most=0),
        Figure("warps", "Resident warps on each multiprocessor in decoding", lambda o: span(o.column(r"sm_\d+ \| exact_vector_\w+", 5)), at_least=16),
        *(inner_loop(f"decoding, {name}", f"vector_{name.lower()}") for name in GPU_FORMATS.values()),
        inner_loop("a prefill, Q4_0 and Q4_K", "tensor_wide_offset"),
        inner_loop("a prefill, Q6_K", "tensor_wide_halves"),
        inner_loop("a prefill, Q8_0, and of `int8` training", "tensor_wide_signed"),
    ], reports_misses=True),

    Benchmark("speeds", "cheating-and-verification", "speeds --binary $MATRIXAI", (*STATE, "worker/src", "kernels"), [
        Figure("error", "Error of the measured speeds of machines", lambda o: 100 * o["error"], "%", at_most=15),
    ], reports_misses=True),
    Benchmark("drilling", "cheating-and-verification", "drilling --units 20000 --machines 1000 --kind colluder=0.33", (*STATE, "bench/src/drilling.rs"), [
        Figure("collusion", "Credit gained when a third of all machines collude", lambda o: o["undeserved_ut"], "ut", 1,
               note=lambda o: f"deposits lost: {o['undeserved_ut'] - o['profit_ut']:.1f}"),
    ]),
    Benchmark("campaign", "cheating-and-verification", "cargo run -p matrixai-proof --example campaign", ("compute/proof", *TRAINING), [
        Figure("honest", "Honest trainings that fail a check", lambda o: o.number(r"^# of \d+ honest"), at_most=1, note=lambda o: f"of {o.number('of # honest'):,.0f}"),
        Figure("forged", "Forged trainings that are accepted", lambda o: o.number(r"^# of \d+ forged"), at_most=0, note=lambda o: f"of {o.number('of # forged'):,.0f}"),
    ], reports_misses=True),
    Benchmark("incentives", "cheating-and-verification", "incentives", (*STATE, "bench/src/incentives", "bench/src/incentives.rs"), [
        Figure("block", "Share of a core that checks blocks at 1,000 commands per second", lambda o: 100 * o["checking"], "%", 1, at_most=5),
        Figure("survival", "Jobs in which falsifying one step in ten goes unnoticed", lambda o: 100 * o["steps"]["survival"]["measured"], "%", 1),
        Figure("abstaining", "Gain from declining all checks of inference, relative to pay",
               lambda o: 100 * {row["strategy"]: row for row in o["inference"]}["AbstainingVerifier"]["profit"]["measured"], "%", 1),
    ], reports_misses=True),
    Benchmark("economy", "cheating-and-verification", "incentives economy", (*STATE, "bench/src/incentives"), [
        Figure("backed", "Strategies for withdrawable money that gain more than the rules allow in a backed network",
               lambda o: sum(int(row["backed"]) > int(row["allowed"]) for row in o["gains"].values()), at_most=0,
               note=lambda o: f"of {len(o['gains'])}"),
        Figure("ordinary", "The same in an ordinary network", lambda o: sum(int(row["ordinary"]) > int(row["allowed"]) for row in o["gains"].values())),
    ], reports_misses=True),
    Benchmark("beacon", "cheating-and-verification", "incentives beacon", (*STATE, "bench/src/incentives"), [
        Figure("colluding", "Rate at which a forger who colludes with the leader is caught, relative to an honest leader",
               lambda o: o["caught"]["ThresholdKey"]["colluding"] / o["caught"]["ThresholdKey"]["honest"], digits=2, at_least=1,
               note=lambda o: f"{100 * o['caught']['ThresholdKey']['honest']:.1f} % of {o['jobs']:,} jobs"),
        Figure("silent", "The same with one of four coordinators silent",
               lambda o: o["caught"]["ThresholdKeyAndSilentVoter"]["colluding"] / o["caught"]["ThresholdKeyAndSilentVoter"]["honest"], digits=2, at_least=1),
        Figure("keyless", "The same before the beacon has a threshold key",
               lambda o: o["caught"]["NodeKeys"]["colluding"] / o["caught"]["NodeKeys"]["honest"], digits=2),
    ], reports_misses=True),

    Benchmark("dispute-money", "disputes", "incentives disputes --count 10000", (*STATE, "bench/src/incentives"), [
        Figure("loss", "Money that an honest provider loses in simulated disputes", lambda o: int(o["honest_provider_loss"]), at_most=0,
               note=lambda o: f"{o['disputes']:,} disputes", headline=True),
        Figure("frozen", "Deposits that are still frozen after those disputes", lambda o: o["frozen_deposits"], at_most=0),
    ], reports_misses=True),
    Benchmark("dispute-verdict", "disputes", "python3 bench/disputes.py $MATRIXAI verdict", (*SERVING, "compute/referee"), [
        Figure("time", "Time from a mismatch to the verdict", lambda o: o["verdict_s"], "s", 1, at_most=61),
    ], runs=3, reports_misses=True),
    Benchmark("dispute-overhead", "disputes", "python3 bench/disputes.py $MATRIXAI speed --baseline $OLD/matrixai", (*STEPS, "compute/inference", "compute/answers"), [
        Figure("speed", "Speed of undisputed jobs relative to the older release", lambda o: span(o["relative_speed"].values()), digits=3, at_least=0.98),
    ], reports_misses=True),

    Benchmark("verified", "verified-programs", "python3 bench/verified.py $MATRIXAI", TASKS, [
        Figure("proven", "Added cost of `--verify` on machines with a good record", lambda o: 100 * o["proven"]["added_cost"], "%", 1, at_most=10),
        Figure("new", "The same on new machines", lambda o: 100 * o["new"]["added_cost"], "%", 1),
        Figure("false", "False results delivered when one worker falsifies every tenth task", lambda o: o["liar"]["false_results"], at_most=0),
    ], reports_misses=True),

    Benchmark("vm", "the-virtual-machine", f"{VM_RUNNER} && python3 bench/vm.py speed $RELEASE/examples/measure", ("compute/vm", "kernels"), [
        Figure("mandelbrot", "Time of the Mandelbrot set relative to native code", lambda o: o.number("^mandelbrot: .* # times native"), digits=1),
        Figure("sort", "The same for `qsort`, with another C library", lambda o: o.number("^sort: .* # times native")),
        Figure("fuel", "Fuel per second of interpreted code", lambda o: span(o.numbers("wasmtime, # billion")), "billion", 1),
        Figure("product", "Speed of f32 matrix products relative to native code", lambda o: span(o.numbers(" # of native")), digits=2, at_least=0.8),
    ], reports_misses=True),
    Benchmark("vm-agreement", "the-virtual-machine", "python3 bench/vm.py agree $VM_RUNNERS/* --suite $WASI_SUITE --module $WORDS_WASM", ("compute/vm", "kernels"), [
        Figure("equal", "Programs with equal results and fuel on x86-64 and Arm", lambda o: o.number(r"^# of \d+ programs"),
               note=lambda o: f"of {o.number('of # programs'):,.0f}"),
    ]),

    *PLATFORM_BITS_BENCHMARKS,
    *OWNER_BENCHMARKS,
    Benchmark("pages", "web-pages", "env PYTHONPATH=coordinator/pages/browser python3 bench/pages.py $MATRIXAI first people large",
              ("coordinator/pages", "coordinator/views"), [
        Figure("bytes", "Bytes transferred for the first page", lambda o: o["first_bytes"], at_most=60_000),
        Figure("paint", "Time to the first paint relative to nginx's welcome page", lambda o: o["first_paint_over_nginx"], digits=1, at_most=1.5),
        Figure("measuring", "Time to measure a newly shared machine", lambda o: o["measured_s"], "s", at_most=30),
        Figure("slowest", "Slowest page with 10,000 machines and 100,000 jobs", lambda o: o["large_ms"], "ms", at_most=50),
    ], reports_misses=True),

    Benchmark("first-run", "build-and-tests", "python3 bench/first_run.py clone HEAD --download -- cargo run --profile quick -- up --exit", EVERYTHING, [
        Figure("receipt", "Time from a fresh clone to the first receipt", lambda o: o["receipt_s"], "s", note=lambda o: f"build: {o['build_s']:,.0f} s", headline=True),
    ]),
    Benchmark("first-run-release", "build-and-tests", "python3 bench/first_run.py clone HEAD --download -- cargo run --release -- up --exit", EVERYTHING, [
        Figure("receipt", "First receipt from a fresh clone with a release build", lambda o: o["receipt_s"], "s"),
    ]),
    Benchmark("quick-profile", "build-and-tests", "cargo build --profile quick && python3 bench/first_run.py up $MATRIXAI $RELEASE/../quick/matrixai", EVERYTHING, [
        Figure("ratio", "Time of `up` with `quick` relative to a release build", lambda o: o["executables"][1]["relative_to_first"], digits=2, at_most=1.3),
    ]),
    Benchmark("fresh-test", "build-and-tests", "python3 bench/feedback.py test", EVERYTHING, [
        Figure("time", "`.ci/test` in a fresh clone, including its build", lambda o: o["seconds"] / 60, "min", 1, at_most=20),
    ]),
    Benchmark("gate", "build-and-tests", "python3 bench/feedback.py gate", EVERYTHING, [
        Figure("time", "The CI gate, `.ci/run`, with cached dependencies", lambda o: o["seconds"] / 60, "min", at_most=30, headline=True),
    ]),
    Benchmark("edit", "build-and-tests", "python3 bench/feedback.py edit", EVERYTHING, [
        Figure("time", "Time from changing the state machine until its tests have run", lambda o: o["seconds"] / 60, "min", 1, at_most=3),
    ]),
    Benchmark("repeated-tests", "build-and-tests", "python3 bench/feedback.py repeat", EVERYTHING, [
        Figure("failures", "Failures in consecutive runs of the gate's tests", lambda o: o["failures"], at_most=0, note=lambda o: f"{o['runs']} runs"),
    ], reports_misses=True),
    Benchmark("excluded-tests", "build-and-tests", "python3 bench/feedback.py excluded", EVERYTHING, [
        Figure("count", "Rust tests outside the gate", lambda o: o["tests"], at_most=10),
    ]),
    Benchmark("gate-all", "build-and-tests", ".ci/run --all", EVERYTHING, [
        Figure("time", "`.ci/run --all`", lambda o: o.seconds / 60, "min"),
    ]),
    Benchmark("full-check", "build-and-tests", ".ci/full", EVERYTHING, [
        Figure("time", "The full check, `.ci/full`", lambda o: o.seconds / 60, "min"),
    ]),

    Benchmark("sim", "the-simulator", "sim --kept --seeds 100", (*TASKS, "bench/src/sim"), [
        Figure("violations", "Violations and undecided histories in the simulator", lambda o: o["violations"] + o["undecided"], at_most=0,
               note=lambda o: f"{o['seeds']:,} seeds", headline=True),
    ], reports_misses=True),
    Benchmark("sim-speed", "the-simulator", "sim --from 5000 --seeds 220", (*TASKS, "bench/src/sim"), [
        Figure("ratio", "Speed relative to real time", lambda o: o["ratio"], at_least=1000),
    ]),
]
