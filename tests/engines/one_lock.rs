//! A volatile engine with one lock for all calls, and no claim about its speed. A write takes 0.2 ms
//! for each change. It also waits while the file `gate` exists, and then creates `gate.reached`.

use std::path::PathBuf;
use std::sync::Mutex;
use std::thread::sleep;
use std::time::Duration;

use kvd_plugin_api::{
    Backend, Caps, Contents, Feed, Flow, Mark, Op, OpenContext, OptionKind, OptionSpec, Range,
    Result, View as _,
};

pub struct Engine {
    state: Mutex<State>,
    gate: PathBuf,
}

#[derive(Default)]
struct State {
    contents: Contents,
    largest_batch: usize,
}

kvd_plugin_api::export_backend!(Engine);

impl Backend for Engine {
    const NAME: &'static str = "locking";
    const VERSION: &'static str = "1";
    const CAPS: Caps = Caps::VIEW;
    const OPTIONS: &'static [OptionSpec] = &[OptionSpec {
        name: "gate",
        kind: OptionKind::String,
        default: "",
        help: "a file that holds up writes",
    }];
    type View = Contents;

    fn open(cx: &OpenContext<'_>) -> Result<Self> {
        Ok(Engine {
            state: Mutex::default(),
            gate: cx.options.str("gate").into(),
        })
    }

    fn mark(&self) -> Result<Mark> {
        Ok(self.view()?.mark().clone())
    }

    fn get(&self, key: &[u8], out: &mut dyn FnMut(&[u8])) -> Result<bool> {
        self.view()?.get(key, out)
    }

    fn scan(&self, range: Range<'_>, out: &mut dyn FnMut(&[u8], &[u8]) -> Flow) -> Result<()> {
        self.view()?.scan(range, out)
    }

    fn write(&self, batch: &[Op<'_>], mark: &Mark) -> Result<()> {
        let mut state = self.state.lock().unwrap();
        while self.gate.exists() {
            std::fs::write(self.gate.with_extension("reached"), "")?;
            sleep(Duration::from_millis(10));
        }
        sleep(Duration::from_micros(200) * batch.len() as u32);
        state.contents.write(batch, mark);
        state.largest_batch = state.largest_batch.max(batch.len());
        Ok(())
    }

    fn sync(&self) -> Result<Mark> {
        Ok(Mark::default())
    }

    fn view(&self) -> Result<Contents> {
        Ok(self.state.lock().unwrap().contents.clone())
    }

    fn replace(&self, feed: &mut dyn Feed, mark: &Mark) -> Result<()> {
        self.state.lock().unwrap().contents = Contents::from_feed(feed, mark)?;
        Ok(())
    }

    fn properties(&self) -> Vec<&'static str> {
        vec!["locking.largest_batch"]
    }

    fn property(&self, name: &str) -> Option<String> {
        let state = self.state.lock().unwrap();
        (name == "locking.largest_batch").then(|| state.largest_batch.to_string())
    }
}
