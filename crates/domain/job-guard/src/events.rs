//! Waits for the job guard's next event: a command, the exit of its parent or of its child, or the deadline.

use std::collections::VecDeque;
use std::io;
use std::os::fd::{AsFd, OwnedFd};

use rustix::process::{Pid, PidfdFlags, pidfd_open};

use super::control::Order;
use super::deadline::Deadline;
use super::sys;

/// An event that wakes the guard.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Event {
    /// The parent sent a command.
    Ordered(Order),
    /// The deadline is reached.
    DeadlineReached,
    /// The parent died or closed the pipe.
    ParentGone,
    /// The child has exited, and is not reaped yet.
    ChildExited,
}

/// The event sources of one attempt.
pub(crate) struct Events {
    child: OwnedFd,
    orders: Orders,
}

impl Events {
    /// Watches `child`, which is init or the scan before it, and reads commands from stdin. `orders` holds the commands that were read before the start.
    pub(crate) fn new(child: Pid, orders: Orders) -> io::Result<Self> {
        Ok(Self { child: pidfd_open(child, PidfdFlags::empty())?, orders })
    }

    /// Returns the commands that have been read but not executed.
    pub(crate) fn into_orders(self) -> Orders {
        self.orders
    }

    /// Waits for the next event. The child's exit has priority, so a program that exited by itself is recorded as such,
    /// however late the guard notices. The deadline has priority over commands, so a late renewal is ignored.
    pub(crate) fn next(&mut self, deadline: &Deadline) -> Event {
        loop {
            let stdin = io::stdin();
            let wait = self.orders.is_empty() && !deadline.is_due();
            let of = [self.child.as_fd(), deadline.as_fd(), stdin.as_fd()];
            let [exited, _, can_read] = sys::readable(of, wait);
            if exited {
                return Event::ChildExited;
            }
            if deadline.is_due() {
                return Event::DeadlineReached;
            }
            if let Some(order) = self.orders.next() {
                return Event::Ordered(order);
            }
            if can_read && !self.orders.read(stdin.as_fd()) {
                return Event::ParentGone;
            }
        }
    }
}

/// Commands that have been read but not yet executed.
#[derive(Default)]
pub(crate) struct Orders {
    complete: VecDeque<Order>,
    /// An incomplete line.
    rest: Vec<u8>,
}

impl Orders {
    fn is_empty(&self) -> bool {
        self.complete.is_empty()
    }

    fn next(&mut self) -> Option<Order> {
        self.complete.pop_front()
    }

    /// Reads the available input. Returns false if the pipe has no writer.
    fn read(&mut self, from: impl AsFd) -> bool {
        let mut buffer = [0; 4096];
        let read = match rustix::io::read(from, &mut buffer) {
            Ok(0) => return false,
            Ok(n) => &buffer[..n],
            Err(rustix::io::Errno::INTR) => return true,
            Err(_) => return false,
        };
        for byte in read {
            match byte {
                // Unknown commands of a newer parent are skipped: the deadline alone guarantees safety.
                b'\n' => {
                    let line = std::mem::take(&mut self.rest);
                    self.complete.extend(std::str::from_utf8(&line).ok().and_then(Order::parse));
                }
                byte => self.rest.push(*byte),
            }
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::Boottime;

    #[test]
    fn orders_are_read_however_they_are_cut_and_nonsense_is_passed_over() {
        let (read, write) = rustix::pipe::pipe().unwrap();
        let mut orders = Orders::default();
        let deadline = Order::Deadline(Boottime::from_ns(7));
        for piece in ["D ", "7\nT", "\n\nX 9\n\u{fe}\nK\nD 1"] {
            rustix::io::write(&write, piece.as_bytes()).unwrap();
            assert!(orders.read(&read));
        }
        let seen: Vec<_> = std::iter::from_fn(|| orders.next()).collect();
        assert_eq!(seen, [deadline, Order::Terminate, Order::Kill]);
        drop(write);
        assert!(!orders.read(&read), "half a line is no order");
        assert!(orders.is_empty());
    }
}
