//! Octal and symbolic file modes, as in chmod(1) with a umask of 0.

use std::str::FromStr;

use serde::Serialize;

use crate::diagnostic::quote;

const ALL_BITS: u32 = 0o7777;
const OPERATORS: [char; 3] = ['+', '-', '='];
/// The maximum length of a `--chmod` value. It is bounded because the mode is evaluated for every copied file.
const MODE_BYTES_MAX: usize = 256;

/// The value of `--chmod`, such as `755` or `u=rwX,go=rX`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Chmod(Vec<Action>);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
struct Action {
    /// The mode bits selected by the classes (`u`, `g`, `o`, `a`) before the operator.
    mask: u32,
    operator: char,
    bits: u32,
    /// `X`: execute permission for directories and for files that already have some.
    conditional_execute: bool,
    /// The bit offset of the class whose permissions are copied, such as `u` in `g=u`.
    copy_shift: Option<u32>,
}

impl Chmod {
    /// The new mode of a file. File type bits are preserved.
    pub fn apply(&self, mode: u32, is_directory: bool) -> u32 {
        let execute = if is_directory || mode & 0o111 != 0 { 0o111 } else { 0 };
        self.0.iter().fold(mode, |mode, action| {
            let copied = action.copy_shift.map_or(0, |shift| (mode >> shift & 7) * 0o111);
            let execute = if action.conditional_execute { execute } else { 0 };
            let bits = (action.bits | copied | execute) & action.mask;
            match action.operator {
                '+' => mode | bits,
                '-' => mode & !bits,
                _ => mode & !action.mask | bits,
            }
        })
    }
}

impl FromStr for Chmod {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let actions = match u32::from_str_radix(text, 8) {
            Ok(bits @ ..=ALL_BITS) if !text.starts_with('+') => {
                Some(vec![Action { mask: ALL_BITS, operator: '=', bits, ..Action::default() }])
            }
            _ if text.len() > MODE_BYTES_MAX => None,
            _ => parse_symbolic(text),
        };
        actions
            .map(Self)
            .ok_or_else(|| format!("invalid mode {}; write it like `755` or `u=rwX,go=rX`", quote(text)))
    }
}

fn parse_symbolic(text: &str) -> Option<Vec<Action>> {
    let mut actions = Vec::new();
    for clause in text.split(',') {
        let (classes, changes) = clause.split_at(clause.find(OPERATORS)?);
        let mut mask = if classes.is_empty() { ALL_BITS } else { 0 };
        for class in classes.chars() {
            mask |= match class {
                'u' => 0o4700,
                'g' => 0o2070,
                'o' => 0o1007,
                'a' => ALL_BITS,
                _ => return None,
            };
        }
        for c in changes.chars() {
            if OPERATORS.contains(&c) {
                actions.push(Action { mask, operator: c, ..Action::default() });
                continue;
            }
            let action = actions.last_mut()?;
            match (c, action.copy_shift) {
                ('r', _) => action.bits |= 0o444,
                ('w', _) => action.bits |= 0o222,
                ('x', _) => action.bits |= 0o111,
                ('s', _) => action.bits |= 0o6000,
                ('t', _) => action.bits |= 0o1000,
                ('X', _) => action.conditional_execute = true,
                ('u', None) => action.copy_shift = Some(6),
                ('g', None) => action.copy_shift = Some(3),
                ('o', None) => action.copy_shift = Some(0),
                _ => return None,
            }
        }
    }
    Some(actions)
}
