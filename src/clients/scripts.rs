//! How a session reaches the scripts that [run without a task](crate::data::atomic::direct).

use gridkv_engine::command::Spec;
use gridkv_net::frame::FrameHead;
use gridkv_net::session::{Client, DirectScripts, Dispatch, ScriptHome, ScriptTry};

use super::backplane::CoreBackplane;
use super::{About, Question};
use crate::data::atomic::direct::{DirectCall, limited_user};
use crate::data::run::CallSender;

impl DirectScripts for CoreBackplane<'_> {
    fn home_of(&mut self, client: &Client, spec: &'static Spec, args: &[&[u8]]) -> Option<ScriptHome> {
        if self.core.flushes.is_shared() || !self.state.solo || self.state.messages.is_monitored() {
            return None;
        }
        let home = self.state.home_of_script(self.core.owners, (spec, args, client.database));
        home.inspect(|home| self.affinity.note(home.core, self.core.id))
    }

    fn run_script(
        &mut self,
        client: &Client,
        home: &ScriptHome,
        spec: &'static Spec,
        args: &[&[u8]],
        out: &mut Vec<u8>,
    ) -> Result<(), ScriptTry> {
        let (database, protocol, user) = (client.database, client.protocol, limited_user(client).cloned());
        let label = self.label_of(client);
        let sender = CallSender::Known(&label);
        let call = DirectCall { spec, args, name: &home.name, database, protocol, user, sender };
        self.state.run_script(call, out).map(drop)
    }

    fn send_script(&mut self, place: (u32, bool), client: &Client, home: &ScriptHome, spec: &Spec, args: &[&[u8]]) {
        let head = FrameHead { conn: self.conn.to_bits(), slot: place.0, level: self.level, ..FrameHead::default() };
        self.state.send_script((head, place.1), client, home, (spec, args));
    }

    fn retry_script(&mut self, slot: u32, client: &Client, spec: &'static Spec, args: &[&[u8]], tried: ScriptTry) {
        self.start_task(slot, client, spec, args);
        if let Some(Question { about: About::Batch(_, calls), .. }) = self.questions.last_mut()
            && let Some(call) = calls.last()
        {
            call.tried.set(tried);
        }
    }
}
