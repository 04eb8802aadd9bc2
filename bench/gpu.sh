#!/usr/bin/env bash
# Tests and benchmarks a GPU: `bench/gpu.sh [BINARY] [FOLDER] [MODEL.gguf]`. The binary may be built anywhere, because it needs only the
# machine's driver and no CUDA toolkit. FOLDER receives the self-test report (known answers, agreement with the CPU, and speeds relative
# to peak), a comparison of GPU and CPU on shapes near the tile sizes, the output of `drill bench`, and the speeds of training and
# decoding beside PyTorch and llama.cpp (`peers/gpu.py`). All of it is packed into FOLDER.tar.gz, which is the report to send. The exit
# status is 0 only if every result agrees with the CPU's.
set -euo pipefail
binary=${1:-target/release/matrixai}
folder=${2:-gpu-report}
mkdir -p "$folder"

command -v nvidia-smi > /dev/null && nvidia-smi > "$folder/nvidia-smi.txt"
# Keep going after a wrong result, so that the report includes the shapes that trigger it.
status=0
rm -f "$folder/report.json"
"$binary" drill selftest --gpu --report "$folder/report.json" | tee "$folder/selftest.txt" || status=1
if [ ! -e "$folder/report.json" ]; then
    echo "The self-test has written no report, so there is no GPU to measure." >&2
    exit 1
fi

seed=$(printf '07%.0s' {1..32})
while read -r kernel params; do
    digest() { "$binary" drill digest "$kernel" --params "$params" --seed "$seed" --device "$1" 2>&1 || true; }
    gpu=$(digest gpu) cpu=$(digest cpu)
    if [ "$gpu" = "$cpu" ]; then verdict=agree; else verdict="DIFFER $gpu $cpu" status=1; fi
    echo "$kernel $params $verdict"
done << 'UNITS' | tee "$folder/shapes.txt"
igemm 1,1,1,1
igemm 127,255,63,5
igemm 129,257,65,5
igemm 1000,3000,131071,1
igemm 4096,4096,4096,4
igemm 64,64,64,5000
fgemm 129,257,17,5,0
fgemm 129,257,17,5,1
fgemm 2000,1000,30000,1,0
fgemm 2048,2048,2048,16,1
memwalk 8,0,1000
memwalk 20,1,1
memwalk 26,14,2
qmlp 1,1,1,1
qmlp 130,33,3,6
qmlp 1024,2048,32,10
qmlp 3,20000,2,12
UNITS
# The loop ran in a subshell, so its changes to `status` were lost.
if grep -q DIFFER "$folder/shapes.txt"; then status=1; fi

"$binary" drill bench --output json | tail -n 1 > "$folder/bench.json" || status=1
python3 "$(dirname "$0")/peers/gpu.py" "$binary" ${3:+--gguf "$3"} | tee "$folder/models.jsonl" || status=1
tar --create --gzip --file "${folder%/}.tar.gz" --directory "$folder" .
echo "Please send ${folder%/}.tar.gz to the developers."
exit "$status"
