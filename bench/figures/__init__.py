"""Records the results of benchmarks as JSON, and generates the tables of measurements from them.

`catalog` says what each benchmark runs and how its figures are read from its output. `record` runs a benchmark, `results` stores the figures in
bench/results/, and `tables` writes them into the documents. `python3 -m bench.figures --help` lists the commands.
"""
