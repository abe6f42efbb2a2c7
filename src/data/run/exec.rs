//! The one executor of transactions. No other request runs between their commands.
//!
//! What can discard a transaction is checked before its first step. A command that fails afterwards or panics has an
//! error as its reply, and the commands behind it still run. But if it meets a limit, all [is undone](super::whole).
//!
//! Not here: which store runs a step. That is the [`KeyReach`]: a [`WorkPart`], or work with scripts
//! (`data/atomic/steps.rs`).

use gridkv_engine::command::Spec;
use gridkv_engine::reply::Reply;
use gridkv_net::request::packed::{MalformedTransaction, Transaction, TransactionStep, USUAL_ARGUMENTS};
use gridkv_net::resp::{Protocol, Writer};

use super::WorkPart;
use crate::data::progress::note_progress;

/// The stores that a transaction can use.
pub(crate) trait KeyReach {
    /// Why a transaction has no reply of its own.
    type Halt: From<MalformedTransaction>;

    /// Checks all that can discard a transaction. False if a watched key has changed.
    fn may_begin(&mut self, transaction: Transaction<'_>) -> Result<bool, Self::Halt>;
    /// Runs the steps of a transaction of so many bytes that may begin. If they halt, all that they did is undone.
    fn guarded(
        &mut self,
        transaction: (Transaction<'_>, usize),
        steps: impl FnOnce(&mut Self) -> Result<(), Self::Halt>,
    ) -> Result<(), Self::Halt>;
    /// Runs and accounts a command.
    fn step(
        &mut self,
        spec: &'static Spec,
        args: &[&[u8]],
        protocol: Protocol,
        out: &mut Vec<u8>,
    ) -> Result<(), Self::Halt>;
}

/// Runs a transaction, and appends the reply of its EXEC.
#[inline]
pub(crate) fn run<R: KeyReach>(
    reach: &mut R,
    packed: &[u8],
    protocol: Protocol,
    out: &mut Vec<u8>,
) -> Result<(), R::Halt> {
    let transaction = Transaction::read(packed)?;
    if !reach.may_begin(transaction)? {
        Writer::new(protocol, out).null_array();
        return Ok(());
    }
    Writer::new(protocol, out).array(transaction.steps_left());
    reach.guarded((transaction, packed.len()), |reach| run_steps(reach, transaction, protocol, out))
}

/// Runs steps that may begin, and appends their replies.
#[inline]
pub(crate) fn run_steps<R: KeyReach>(
    reach: &mut R,
    mut steps: Transaction<'_>,
    protocol: Protocol,
    out: &mut Vec<u8>,
) -> Result<(), R::Halt> {
    let mut args = Vec::with_capacity(USUAL_ARGUMENTS);
    while let Some(step) = steps.next_step(&mut args)? {
        note_progress();
        match step {
            TransactionStep::Command(spec) => reach.step(spec, &args, protocol, out)?,
            TransactionStep::Raw(reply) => out.extend_from_slice(reply),
        }
    }
    Ok(())
}

/// As [`run`] on one store, where a halt is the error for the client.
pub(super) fn on_one_store(part: &mut WorkPart<'_>, packed: &[u8], protocol: Protocol, out: &mut Vec<u8>) {
    let start = out.len();
    if let Err(text) = run(part, packed, protocol, out) {
        out.truncate(start);
        Writer::new(protocol, out).error(&text);
    }
}

impl KeyReach for WorkPart<'_> {
    type Halt = String;

    fn may_begin(&mut self, transaction: Transaction<'_>) -> Result<bool, String> {
        self.check(transaction, false)
    }

    #[inline]
    fn guarded(
        &mut self,
        transaction: (Transaction<'_>, usize),
        steps: impl FnOnce(&mut Self) -> Result<(), String>,
    ) -> Result<(), String> {
        self.begin_transaction(transaction);
        let result = steps(self);
        self.end_transaction(result.is_ok());
        result
    }

    fn step(
        &mut self,
        spec: &'static Spec,
        args: &[&[u8]],
        protocol: Protocol,
        out: &mut Vec<u8>,
    ) -> Result<(), String> {
        let start = out.len();
        self.accounted_command(spec, args, protocol, out);
        self.after_step(spec, &out[start..])
    }
}
