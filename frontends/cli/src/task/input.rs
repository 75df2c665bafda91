//! Forwards standard input to a task with flow control, so that signals and terminal resizes never queue behind input
//! that the task does not read.

use super::input_message;
use rswarm_proto::v1 as pb;
use rswarm_proto::v1::enter_input::What as Input;
use std::io::Read;
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use tokio::sync::mpsc;

/// Maximum number of bytes per read.
const CHUNK_BYTES: usize = 32 * 1024;

/// Flow-control credit: the total number of bytes that the peer accepts. Unlimited until the peer grants credit,
/// which older versions never do.
#[derive(Clone, Default)]
pub struct FlowControlCredit(Arc<(Mutex<Option<u64>>, Condvar)>);

impl FlowControlCredit {
    /// Sets the total number of bytes that the other side accepts.
    pub fn grant(&self, bytes: u64) {
        let (granted, condvar) = &*self.0;
        *granted.lock().unwrap_or_else(PoisonError::into_inner) = Some(bytes);
        condvar.notify_all();
    }

    /// Waits until the other side accepts more than `sent` bytes.
    fn wait(&self, sent: u64) {
        let (granted, condvar) = &*self.0;
        let guard = granted.lock().unwrap_or_else(PoisonError::into_inner);
        let full = |granted: &mut Option<u64>| granted.is_some_and(|granted| sent >= granted);
        drop(condvar.wait_while(guard, full));
    }
}

/// Forwards standard input through the filter `take`, which returns the bytes to send and whether to stop. Returns
/// `true` if `take` stopped the forwarding. Run this on a dedicated thread, because a read from a terminal cannot
/// be canceled.
pub fn forward_stdin(
    sender: &mpsc::Sender<pb::EnterInput>,
    credit: &FlowControlCredit,
    mut take: impl FnMut(&[u8]) -> (Vec<u8>, bool),
) -> bool {
    let mut stdin = std::io::stdin().lock();
    let mut buffer = vec![0; CHUNK_BYTES];
    let mut sent = 0;
    while let Ok(count @ 1..) = stdin.read(&mut buffer) {
        let (bytes, is_finished) = take(&buffer[..count]);
        if !bytes.is_empty() {
            credit.wait(sent);
            sent += bytes.len() as u64;
            if sender.blocking_send(input_message(Input::Data(bytes.into()))).is_err() {
                return false;
            }
        }
        if is_finished {
            return true;
        }
    }
    let _ = sender.blocking_send(input_message(Input::End(true)));
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn input_is_unlimited_until_the_other_side_sends_a_limit() {
        let credit = FlowControlCredit::default();
        credit.wait(u64::MAX);
        credit.grant(10);
        credit.wait(9);
        let waiting = std::thread::spawn({
            let credit = credit.clone();
            move || credit.wait(10)
        });
        credit.grant(20);
        waiting.join().unwrap();
    }
}
