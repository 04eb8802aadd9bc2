//! Rewrites a module so that its fuel follows the instructions that it executes.
//!
//! wasmi charges for a whole function or loop body on entry. A loop around a large `switch` would
//! pay for every case in every iteration, and a recursive function could pay in advance for hours
//! of work that cannot be cancelled. Here, `nop` is the only instruction for which wasmi charges,
//! and a metering point is a run of them at the start of a function or loop. Where a basic block
//! needs its own point, an empty loop is inserted, which compiles to a single fuel check.

use std::ops::Range;

use wasmi::OperatorCost;
use wasmparser::{BinaryReader, BlockType, FunctionBody, Operator, Result};

use crate::fuel::ADVANCE_MAX;

const HEADER_BYTES: usize = 8;
const CUSTOM_SECTION: u8 = 0;
const CODE_SECTION: u8 = 10;
const NOP: u8 = 0x01;
const LOOP: [u8; 2] = [0x03, 0x40];
const END: u8 = 0x0b;

/// A place in a function body where fuel is charged.
struct Point {
    offset: usize,
    /// Whether the interpreter has no fuel check here unless a loop is inserted.
    needs_loop: bool,
    fuel: usize,
    /// The part of `fuel` that pays for later basic blocks, which a branch may skip.
    advance: usize,
}

/// Returns the interpreter's costs for an instrumented module.
#[expect(unsafe_code, reason = "the alternative is to list the type's 200 fields")]
pub(crate) fn operator_costs() -> OperatorCost {
    // SAFETY: in the pinned version of wasmi, every field is a `u8`.
    OperatorCost { nop: 1, ..unsafe { std::mem::zeroed() } }
}

/// Adds metering points to a valid module, and removes its custom sections.
pub(crate) fn instrument(wasm: &[u8]) -> Result<Vec<u8>> {
    let mut reader = BinaryReader::new(wasm, 0);
    let mut module = reader.read_bytes(HEADER_BYTES)?.to_vec();
    while !reader.eof() {
        let (id, section) = (reader.read_u8()?, read_sized(&mut reader)?);
        if id == CUSTOM_SECTION {
            continue;
        }
        module.push(id);
        if id == CODE_SECTION {
            write_sized(&mut module, &instrument_code(section)?);
        } else {
            write_sized(&mut module, section);
        }
    }
    Ok(module)
}

fn instrument_code(section: &[u8]) -> Result<Vec<u8>> {
    let mut reader = BinaryReader::new(section, 0);
    let functions = reader.read_var_u32()?;
    let mut code = section[..reader.current_position()].to_vec();
    for _ in 0..functions {
        let body = without_nops(read_sized(&mut reader)?)?;
        let (mut metered, mut copied) = (Vec::new(), 0);
        for point in metering_points(&body)? {
            metered.extend(&body[copied..point.offset]);
            copied = point.offset;
            metered.extend(LOOP.iter().filter(|_| point.needs_loop));
            metered.resize(metered.len() + point.fuel, NOP);
            metered.extend(point.needs_loop.then_some(END));
        }
        metered.extend(&body[copied..]);
        write_sized(&mut code, &metered);
    }
    Ok(code)
}

/// Removes a function's own `nop` instructions, which would otherwise be charged on entry.
fn without_nops(body: &[u8]) -> Result<Vec<u8>> {
    let (mut kept, mut copied) = (Vec::new(), 0);
    for_each_operator(body, |operator, bytes| {
        if matches!(operator, Operator::Nop) {
            kept.extend(&body[copied..bytes.start]);
            copied = bytes.end;
        }
    })?;
    kept.extend(&body[copied..]);
    Ok(kept)
}

/// Assigns the cost of every basic block to a point that dominates it within the same loop, so no
/// instruction runs unpaid. Short blocks share an earlier point, because each check takes time.
fn metering_points(body: &[u8]) -> Result<Vec<Point>> {
    let point = |offset, needs_loop, fuel| Point { offset, needs_loop, fuel, advance: 0 };
    let mut points = Vec::new();
    // For each open control frame, these hold the cost of its `end` and the point that dominates
    // it.
    let (mut end_costs, mut dominators) = (Vec::new(), Vec::new());
    let (mut current, mut block_start, mut block_fuel) = (0, 0, 0);
    for_each_operator(body, |operator, bytes| {
        if points.is_empty() {
            block_start = bytes.start;
            points.push(point(block_start, false, 0));
        }
        if let Operator::Block { blockty } | Operator::Loop { blockty } | Operator::If { blockty } =
            operator
        {
            end_costs.push(copy_cost(blockty));
        }
        block_fuel += match operator {
            Operator::Block { blockty } | Operator::Loop { blockty } => copy_cost(blockty),
            Operator::End => end_costs.last().copied().unwrap_or(0),
            Operator::Drop => 0,
            _ => 1,
        };
        if !ends_basic_block(&operator) {
            return;
        }
        let payer = &mut points[current];
        let advance = if payer.offset == block_start { 0 } else { block_fuel };
        if payer.advance + advance <= ADVANCE_MAX {
            payer.advance += advance;
            payer.fuel += block_fuel;
        } else {
            current = points.len();
            points.push(point(block_start, true, block_fuel));
        }
        (block_start, block_fuel) = (bytes.end, 0);
        // The point that paid for this basic block dominates the frames that were opened in it.
        dominators.resize(end_costs.len(), current);
        match operator {
            Operator::Loop { .. } => {
                current = points.len();
                points.push(point(block_start, false, 0));
            }
            Operator::Else => current = dominators.last().copied().unwrap_or(0),
            Operator::End => {
                current = dominators.pop().unwrap_or(0);
                end_costs.pop();
            }
            _ => {}
        }
    })?;
    Ok(points)
}

/// Returns the cost of entering or leaving a control frame, which is free unless it passes values.
fn copy_cost(block_type: BlockType) -> usize {
    usize::from(block_type != BlockType::Empty)
}

fn ends_basic_block(operator: &Operator<'_>) -> bool {
    matches!(
        operator,
        Operator::Loop { .. }
            | Operator::If { .. }
            | Operator::Else
            | Operator::End
            | Operator::Br { .. }
            | Operator::BrIf { .. }
            | Operator::BrTable { .. }
            | Operator::Call { .. }
            | Operator::CallIndirect { .. }
            | Operator::ReturnCall { .. }
            | Operator::ReturnCallIndirect { .. }
            | Operator::Return
            | Operator::Unreachable
    )
}

fn for_each_operator(body: &[u8], mut visit: impl FnMut(Operator<'_>, Range<usize>)) -> Result<()> {
    let mut reader = FunctionBody::new(BinaryReader::new(body, 0)).get_operators_reader()?;
    while !reader.eof() {
        let (operator, start) = reader.read_with_offset()?;
        visit(operator, start..reader.original_position());
    }
    Ok(())
}

fn read_sized<'a>(reader: &mut BinaryReader<'a>) -> Result<&'a [u8]> {
    let length = reader.read_var_u32()?;
    reader.read_bytes(length as usize)
}

/// Appends the length of `bytes` in LEB128, and then the bytes.
fn write_sized(to: &mut Vec<u8>, bytes: &[u8]) {
    let mut length = bytes.len();
    while length >= 0x80 {
        to.push(length as u8 | 0x80);
        length >>= 7;
    }
    to.push(length as u8);
    to.extend(bytes);
}
