//! Assembles a classic BPF program.

use std::collections::BTreeMap;

use super::abi::sock_filter;

const LOAD: u16 = 0x20;
const AND: u16 = 0x54;
const JUMP: u16 = 0x05;
const JUMP_EQUAL: u16 = 0x15;
const JUMP_GREATER: u16 = 0x25;
const JUMP_GREATER_EQUAL: u16 = 0x35;
const RETURN: u16 = 0x06;

/// The offset of the first argument in `seccomp_data`. Each argument is 64 bits, low half first.
const ARGUMENTS_OFFSET: u32 = 16;

/// A comparison of an argument with a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Comparison {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
    /// The argument, masked with `mask`, equals the value.
    Masked {
        mask: u64,
    },
}

/// A condition on one argument of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Condition {
    /// The position of the system call argument, from 0 to 5.
    pub index: u8,
    pub comparison: Comparison,
    pub value: u64,
}

/// A jump target, identified by its distance from the end of the program.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Label(usize);

/// A filter, written from its end to its beginning. BPF only has forward jumps, so the distance to a
/// target is known when the jump is written.
#[derive(Default)]
pub struct Program {
    reversed: Vec<sock_filter>,
    /// The most recently emitted return instruction for each verdict.
    returns: BTreeMap<u32, Label>,
}

impl Program {
    /// The finished filter, which begins with the instruction written last.
    pub fn finish(mut self) -> Vec<sock_filter> {
        self.reversed.reverse();
        self.reversed
    }

    /// Emits a return instruction with this verdict.
    pub fn emit_return(&mut self, verdict: u32) -> Label {
        match self.returns.get(&verdict) {
            Some(label) if self.distance(*label) < 250 => *label,
            _ => {
                let label = self.write(RETURN, 0, 0, verdict);
                self.returns.insert(verdict, label);
                label
            }
        }
    }

    /// Emits an instruction that loads the 32-bit word at `offset` in `seccomp_data`, and continues at `next`.
    pub fn load(&mut self, offset: u32, next: Label) -> Label {
        self.fall_through_to(next);
        self.write(LOAD, 0, 0, offset)
    }

    /// Emits a jump to `on_true` if the accumulator equals `value`, and to `on_false` otherwise.
    pub fn if_equal(&mut self, value: u32, on_true: Label, on_false: Label) -> Label {
        self.emit_conditional_jump(JUMP_EQUAL, value, on_true, on_false)
    }

    /// Emits a binary search for the span that contains the loaded system call number. The first span starts at zero.
    /// When a filter is installed, the kernel evaluates it for every system call; with a linear list of 400 calls, that
    /// would take a fifth of the shim's CPU time.
    pub fn emit_binary_search(&mut self, spans: &[(u32, Target)]) -> Label {
        let middle = spans.len() / 2;
        if middle == 0 {
            return match spans[0].1 {
                Target::Verdict(verdict) => self.emit_return(verdict),
                Target::Rules(label) => label,
            };
        }
        let above = self.emit_binary_search(&spans[middle..]);
        let below = self.emit_binary_search(&spans[..middle]);
        self.emit_conditional_jump(JUMP_GREATER_EQUAL, spans[middle].0, above, below)
    }

    /// Emits code that jumps to `on_true` if `condition` holds, and to `on_false` otherwise.
    pub fn emit_condition(&mut self, condition: &Condition, on_true: Label, on_false: Label) -> Label {
        let offset = ARGUMENTS_OFFSET + 8 * u32::from(condition.index);
        let low = condition.value as u32;
        let high = (condition.value >> 32) as u32;
        let mut ordered = |code: u16, on_true: Label, on_false: Label| {
            let lower = self.emit_conditional_jump(code, low, on_true, on_false);
            let lower = self.load(offset, lower);
            let equal = self.emit_conditional_jump(JUMP_EQUAL, high, lower, on_false);
            let higher = self.emit_conditional_jump(JUMP_GREATER, high, on_true, equal);
            self.load(offset + 4, higher)
        };
        match condition.comparison {
            Comparison::Greater => ordered(JUMP_GREATER, on_true, on_false),
            Comparison::LessOrEqual => ordered(JUMP_GREATER, on_false, on_true),
            Comparison::GreaterOrEqual => ordered(JUMP_GREATER_EQUAL, on_true, on_false),
            Comparison::Less => ordered(JUMP_GREATER_EQUAL, on_false, on_true),
            Comparison::Equal => {
                self.emit_masked_compare(offset, u64::MAX, condition.value, on_true, on_false)
            }
            Comparison::NotEqual => {
                self.emit_masked_compare(offset, u64::MAX, condition.value, on_false, on_true)
            }
            Comparison::Masked { mask } => {
                self.emit_masked_compare(offset, mask, condition.value, on_true, on_false)
            }
        }
    }

    fn emit_masked_compare(
        &mut self,
        offset: u32,
        mask: u64,
        value: u64,
        on_true: Label,
        on_false: Label,
    ) -> Label {
        let mut next = on_true;
        for (offset, shift) in [(offset, 0), (offset + 4, 32)] {
            let mask = (mask >> shift) as u32;
            let value = (value >> shift) as u32;
            if mask == 0 && value == 0 {
                continue;
            }
            next = self.emit_conditional_jump(JUMP_EQUAL, value, next, on_false);
            if mask != u32::MAX {
                next = self.write(AND, 0, 0, mask);
            }
            next = self.load(offset, next);
        }
        next
    }

    /// The count of instructions between the next one to be written and `label`.
    fn distance(&self, label: Label) -> usize {
        self.reversed.len() - label.0
    }

    fn write(&mut self, code: u16, jt: u8, jf: u8, k: u32) -> Label {
        self.reversed.push(sock_filter { code, jt, jf, k });
        Label(self.reversed.len())
    }

    /// Makes the next emitted instruction continue at `label`, inserting a jump if necessary.
    fn fall_through_to(&mut self, label: Label) {
        if self.distance(label) > 0 {
            self.emit_jump(label);
        }
    }

    fn emit_jump(&mut self, label: Label) -> Label {
        self.write(JUMP, 0, 0, self.distance(label) as u32)
    }

    /// Emits a conditional jump. It can skip at most 255 instructions, so farther targets need an unconditional jump.
    fn emit_conditional_jump(&mut self, code: u16, k: u32, on_true: Label, on_false: Label) -> Label {
        // Leave a margin: an extra jump for `on_true` would move `on_false` one instruction further away.
        let on_false = if self.distance(on_false) < 255 { on_false } else { self.emit_jump(on_false) };
        let on_true = if self.distance(on_true) < 256 { on_true } else { self.emit_jump(on_true) };
        let jt = self.distance(on_true) as u8;
        let jf = self.distance(on_false) as u8;
        self.write(code, jt, jf, k)
    }
}

/// Where the filter continues for a system call number.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Target {
    Verdict(u32),
    /// Continue at this label, which checks the system call's arguments.
    Rules(Label),
}

/// Evaluates a filter for a system call as the kernel would, and returns the verdict.
#[cfg(test)]
pub fn run(filter: &[sock_filter], (architecture, number): (u32, u32), arguments: [u64; 6]) -> u32 {
    let mut at = 0;
    let mut loaded = 0;
    loop {
        let sock_filter { code, jt, jf, k } = filter[at];
        at += 1;
        let is_true = match code {
            LOAD => {
                loaded = match k {
                    0 => number,
                    4 => architecture,
                    argument => {
                        let byte_offset = (argument - ARGUMENTS_OFFSET) as usize;
                        (arguments[byte_offset / 8] >> (8 * (byte_offset % 8))) as u32
                    }
                };
                continue;
            }
            AND => {
                loaded &= k;
                continue;
            }
            RETURN => return k,
            JUMP => {
                at += k as usize;
                continue;
            }
            JUMP_EQUAL => loaded == k,
            JUMP_GREATER => loaded > k,
            JUMP_GREATER_EQUAL => loaded >= k,
            other => panic!("no instruction {other:#x}"),
        };
        at += usize::from(if is_true { jt } else { jf });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conditions_compare_all_64_bits() {
        let values = [0, 1, 7, 8, 9, u64::from(u32::MAX), 1 << 32, (1 << 32) + 7, (7 << 32) + 8, u64::MAX];
        type Holds = fn(u64, u64) -> bool;
        let comparisons: [(Comparison, Holds); 7] = [
            (Comparison::Equal, |one, other| one == other),
            (Comparison::NotEqual, |one, other| one != other),
            (Comparison::Less, |one, other| one < other),
            (Comparison::LessOrEqual, |one, other| one <= other),
            (Comparison::Greater, |one, other| one > other),
            (Comparison::GreaterOrEqual, |one, other| one >= other),
            (Comparison::Masked { mask: 0xff }, |one, other| one & 0xff == other),
        ];
        for (comparison, holds) in comparisons {
            for (value, given) in values.iter().flat_map(|value| values.map(|given| (*value, given))) {
                let mut program = Program::default();
                let yes = program.emit_return(1);
                let no = program.emit_return(0);
                program.emit_condition(&Condition { index: 2, comparison, value }, yes, no);
                let verdict = run(&program.finish(), (0, 0), [9, 9, given, 9, 9, 9]);
                assert_eq!(verdict == 1, holds(given, value), "{given} {comparison:?} {value}");
            }
        }
    }

    #[test]
    fn a_search_of_any_length_finds_each_span() {
        for count in [1, 2, 3, 300, 1500] {
            let spans: Vec<_> = (0..count).map(|at| (at * 3, Target::Verdict(at % 700))).collect();
            let mut program = Program::default();
            let found = program.emit_binary_search(&spans);
            program.load(0, found);
            let filter = program.finish();
            for number in 0..count * 3 {
                assert_eq!(run(&filter, (0, number), [0; 6]), number / 3 % 700, "{number} of {count}");
            }
        }
    }
}
