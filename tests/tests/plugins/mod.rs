//! Third-party engines and the plugin tools.

pub(crate) mod blocking_engine;
pub(crate) mod c_plugin;
pub(crate) mod engine_hosting;
pub(crate) mod engine_power;
pub(crate) mod first_release;
pub(crate) mod plugin_kit;
