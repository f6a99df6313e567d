//! A client that uses every type, transactions over shards and a blocking pop. Each reply is
//! checked, so a lost, repeated or half-applied write ends the client with an error.

use anyhow::{bail, ensure};
use flotilla_resp::Value;

use crate::connection::{Connection, number};

/// The number of accounts between which transactions move money.
const ACCOUNTS: i64 = 8;

/// The client's two connections, and its progress.
pub(super) struct Mixed {
    writer: Connection,
    /// The connection that blocks on the client's list.
    consumer: Connection,
    /// A suffix that keeps this client's keys apart from all others.
    name: i64,
    round: i64,
}

impl Mixed {
    /// Connects the writer and the consumer, each to the node at its port.
    pub(super) fn connect(writer: u16, consumer: u16) -> anyhow::Result<Self> {
        let (mut writer, consumer) = (Connection::open(writer)?, Connection::open(consumer)?);
        let name = writer.number("INCR mixed-clients")?;
        Ok(Self { writer, consumer, name, round: 0 })
    }

    /// Runs the next step: a write of one type, a transfer, or a job through the queue.
    pub(super) fn step(&mut self, step: i64) -> anyhow::Result<()> {
        const STEPS: i64 = 7;
        self.round = step / STEPS + 1;
        let Self { name, round, .. } = *self;
        let (write, read) = match step % STEPS {
            0 => return self.transfer(),
            1 => return self.pass_job(),
            2 => (format!("HINCRBY hash:{name} field 1"), format!("HGET hash:{name} field")),
            3 => (format!("SADD set:{name} {round}"), format!("SCARD set:{name}")),
            4 => (format!("ZINCRBY zset:{name} 1 member"), format!("ZSCORE zset:{name} member")),
            5 => (format!("XADD stream:{name} * round {round}"), format!("XLEN stream:{name}")),
            _ => (format!("RPUSH list:{name} {round}"), format!("LLEN list:{name}")),
        };
        let count = number(&self.writer.run(&[&write, &read])?)?;
        ensure!(count == round, "'{read}' returns {count} after {round} writes");
        Ok(())
    }

    /// Moves money between two shared accounts; the sum of all accounts must stay 0.
    fn transfer(&mut self) -> anyhow::Result<()> {
        let from = format!("DECRBY account:{} 7", self.round % ACCOUNTS);
        let to = format!("INCRBY account:{} 7", (self.round + 3) % ACCOUNTS);
        let accounts = (0..ACCOUNTS).map(|number| format!("account:{number}"));
        let all = format!("MGET {}", accounts.collect::<Vec<_>>().join(" "));
        let Value::Array(balances) = self.writer.run(&["MULTI", &from, &to, "EXEC", &all])? else {
            bail!("MGET returns no array");
        };
        let sum = balances.iter().map(number).sum::<anyhow::Result<i64>>()?;
        ensure!(sum == 0, "the accounts add up to {sum}");
        Ok(())
    }

    /// Pushes a job. The consumer has been blocked since the last one, and must get this job.
    fn pass_job(&mut self) -> anyhow::Result<()> {
        let Self { name, round, .. } = *self;
        let pop = format!("BLPOP jobs:{name} 0\r\n");
        if round == 1 {
            self.consumer.send(pop.as_bytes())?;
        }
        self.writer.run(&[&format!("RPUSH jobs:{name} {round}")])?;
        let Value::Array(popped) = self.consumer.reply()? else { bail!("BLPOP returns no array") };
        let job = popped.last().map(number).transpose()?;
        ensure!(job == Some(round), "job {round} was pushed, and {job:?} was popped");
        self.consumer.send(pop.as_bytes())
    }
}
