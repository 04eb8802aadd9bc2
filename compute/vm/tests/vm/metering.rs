//! Fuel follows the instructions that a program executes, whatever its control flow.

use crate::harness::execute_body;

/// Returns straight-line code of 1,000 instructions.
fn work() -> String {
    "(local.set $x (i32.add (local.get $x) (i32.const 1)))".repeat(250)
}

/// Returns the fuel of one iteration of a loop around `body`.
fn iteration_fuel(body: &str) -> u64 {
    let [one, two] = [1, 2].map(|count| {
        let text = format!(
            "(local $i i32) (local $x i32) (local $zero i32)
             (loop {body}
               (local.set $i (i32.add (local.get $i) (i32.const 1)))
               (br_if 0 (i32.ne (local.get $i) (i32.const {count}))))"
        );
        execute_body(&text).fuel
    });
    two - one
}

#[test]
fn only_executed_code_is_charged() {
    let work = work();
    let skip = "(br_if 0 (i32.eqz (local.get $zero)))";
    for (executed, body) in [
        (0, format!("(block {skip} {work})")),
        (0, format!("(block {skip} {})", "nop ".repeat(1000))),
        (0, format!("(block {skip} (if (i32.const 1) (then {work})))")),
        (0, format!("(block {})", skip.repeat(1000))),
        (1000, format!("(block (br_if 0 (local.get $zero)) {work})")),
        (1000, format!("(if (local.get $zero) (then {work} {work}) (else {work}))")),
        (1000, format!("(block (block (block (br_table 1 0 (local.get $zero))) {work}) {work})")),
        (2000, "(block (br_if 0 (local.get $zero)))".repeat(1000)),
    ] {
        let fuel = iteration_fuel(&body);
        assert!((executed..executed + 80).contains(&fuel), "{fuel}: {}", &body[..80]);
    }
}

#[test]
fn a_skipped_metering_point_does_not_pay_for_later_code() {
    let (work, short) = (work(), "(local.set $x (i32.const 1))".repeat(5));
    for template in [
        format!("(block (br_if 0 (i32.eqz (local.get $zero))) {work}) LATER"),
        format!("(if (local.get $zero) (then {work}) (else LATER))"),
    ] {
        let [without, with] = ["", &short].map(|code| template.replace("LATER", code));
        assert_eq!(iteration_fuel(&with) - iteration_fuel(&without), 10);
    }
}

/// Work that was paid for on the way into a recursion could not be cancelled on the way out.
#[test]
fn code_after_a_call_is_not_paid_in_advance() {
    let fuel = execute_body(&format!("(local $x i32) (call $start) {}", work())).fuel;
    assert!(fuel < 1_000_000, "{fuel}");
}
