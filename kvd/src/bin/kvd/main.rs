//! The `kvd` executable: runs a node or a subcommand, and turns failures into exit codes.

mod allocator;
mod bare_words;
mod cli;
mod client;
mod dev;
mod export;
mod failed;
mod foreign_variables;
mod health;
mod import;
mod line_queue;
mod logging;
mod maintenance;
mod output;
mod ownership;
mod partial_file;
mod pid_file;
mod plugin;
mod ports;
mod privileges;
mod process;
mod process_list;
mod redis_data;
mod run;
mod secret;
mod shard;
mod signals;
mod status;
mod stray_words;
mod supervisor;
mod takeover;
mod thread_limit;

use kvd::exit;

use self::cli::{Command, Invocation};
use self::failed::{Failed, Result};

fn main() {
    kvd_core::allowance::measure_with(allocator::HEAP);
    kvd_core::storage::overlap_reads_with(kvd::env::READ_THREADS);
    thread_limit::exit_on_refusal();
    let result = prepare().and_then(|invocation| match invocation {
        Invocation::Node(node) => run::run(*node).map_err(thread_limit::explain),
        Invocation::Command(command, _) => execute(*command),
    });
    let Err(Failed {
        code,
        message,
        hint,
        ..
    }) = result
    else {
        logging::exit_with(exit::OK, || {});
    };
    // Without a writer thread the message is written directly.
    let _ = logging::detach_stderr();
    logging::exit_with(code, || logging::print_failure(&message, hint.as_deref()));
}

/// Reads the command line, and leaves the process with the user and the files that it is to have.
fn prepare() -> Result<Invocation> {
    let args: Vec<_> = std::env::args_os().collect();
    process_list::hide_secrets(&args, cli::is_for_node(&args));
    privileges::become_user()?;
    ownership::prepare(&args);
    let invocation = cli::parse(&args)?;
    match &invocation {
        Invocation::Node(node) => ownership::hand_over_to_node(&node.values),
        Invocation::Command(_, matches) => ownership::hand_over_to_tool(matches),
    }
    privileges::give_up_root()?;
    Ok(invocation)
}

fn execute(command: Command) -> Result<(), Failed> {
    match command {
        Command::Dev(flags) => dev::run(&flags)?,
        Command::Status(flags) => status::run(&flags)?,
        Command::Health(flags) => health::run(&flags)?,
        Command::Acl(command) => maintenance::acl(&command)?,
        Command::Plugin(command) => plugin::command(command)?,
        Command::Member(flags) => maintenance::member(&flags)?,
        Command::Shard(flags) => shard::run(&flags)?,
        Command::Backend(command) => maintenance::backend(command)?,
        Command::Snapshot(command) => maintenance::snapshot(command)?,
        Command::Archive(command) => maintenance::archive(command)?,
        Command::Import(flags) => import::run(&flags)?,
        Command::Export(flags) => export::run(&flags)?,
        Command::Recover(flags) => maintenance::recover(&flags)?,
        Command::Log(command) => maintenance::log(command)?,
        Command::Data(command) => maintenance::data(command)?,
        Command::Completions { shell } => cli::completions(shell),
        Command::Man { to } => cli::man(to.as_deref())?,
        Command::Version => output::say!("kvd {}", env!("CARGO_PKG_VERSION")),
    }
    Ok(())
}
