//! A timer that wakes a poll precisely. A poll's own timeout has only millisecond resolution, which
//! is longer than a request takes.
//!
//! An open loop (`generator.rs`) sets the timer to the time of its next request. Nobody reads the
//! descriptor: the poll is edge-triggered, and setting the timer again clears it.
//!
//! Source: timerfd_create(2).

use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::time::Duration;

use mio::unix::SourceFd;
use mio::{Interest, Poll, Token};
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
    timerfd_settime,
};

/// A one-shot timer.
#[derive(Debug)]
pub(crate) struct Timer {
    descriptor: OwnedFd,
}

impl Timer {
    /// Creates an unarmed timer, which fires as an event with this token.
    pub(crate) fn new(poll: &Poll, token: Token) -> io::Result<Self> {
        let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
        let descriptor = timerfd_create(TimerfdClockId::Monotonic, flags)?;
        let mut source = SourceFd(&descriptor.as_raw_fd());
        poll.registry().register(&mut source, token, Interest::READABLE)?;
        Ok(Self { descriptor })
    }

    /// Arms the timer to fire after a non-zero time, replacing any earlier deadline.
    pub(crate) fn set(&self, after: Duration) -> io::Result<()> {
        assert!(!after.is_zero(), "zero would switch the timer off");
        let value =
            Timespec { tv_sec: after.as_secs() as i64, tv_nsec: after.subsec_nanos().into() };
        let once = Timespec { tv_sec: 0, tv_nsec: 0 };
        let spec = Itimerspec { it_interval: once, it_value: value };
        timerfd_settime(&self.descriptor, TimerfdTimerFlags::empty(), &spec)?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Instant;

    #[test]
    fn it_goes_off_each_time_it_is_set() {
        let mut poll = Poll::new().expect("a poll");
        let mut events = mio::Events::with_capacity(4);
        let timer = Timer::new(&poll, Token(7)).expect("a timer");
        for _ in 0..3 {
            let start = Instant::now();
            timer.set(Duration::from_micros(300)).expect("it can be set");
            poll.poll(&mut events, Some(Duration::from_secs(20))).expect("it polls");
            assert!(events.iter().any(|event| event.token() == Token(7)));
            assert!(start.elapsed() >= Duration::from_micros(300));
        }
    }
}
