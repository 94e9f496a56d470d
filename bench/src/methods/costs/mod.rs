//! The CPU time of each form of a command, beside the peer's and at several sizes.

pub(super) mod clock;
mod connection;
mod coverage;
mod expiry;
mod forms;
mod pattern;
mod subject;

use anyhow::{Result, ensure};

use self::forms::{Form, FormFile};
use self::subject::{CallCost, Subject};
use crate::cleanup::RunDir;
use crate::report::Outcome;
use crate::report::costs::{FormCost, SizeCost};
use crate::rows::Row;
use crate::sample::median;
use crate::setup::Setup;
use crate::systems::Spec;

const KVD: Spec = Spec::KVD.empty();

/// The only size of a smoke test.
const QUICK_SIZE: u64 = 100;

/// Growth has the noise of four figures, so a form that seems to grow faster gets this many times
/// the rounds.
const CONFIRMATION_FACTOR: u32 = 3;

/// What a row of costs measures.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Costs {
    /// The forms in this text, at these sizes.
    Forms(&'static str, &'static [u64]),
    /// Whether every data command has a form.
    Coverage,
    /// The removal of keys with one deadline.
    Expiry,
}

impl Costs {
    /// Whether `--forms` leaves it anything to measure.
    pub(crate) fn is_selected(self, prefixes: &[String]) -> bool {
        let Costs::Forms(text, _) = self else {
            return prefixes.is_empty();
        };
        match FormFile::parse(text) {
            Ok(file) => file.forms.iter().any(|form| form.is_selected(prefixes)),
            // The row reports the error.
            Err(_) => true,
        }
    }
}

pub(crate) fn measure(row: &Row, costs: Costs, baseline: Spec, setup: &Setup) -> Result<Outcome> {
    match costs {
        Costs::Forms(text, sizes) => {
            let sizes = if setup.is_quick { &[QUICK_SIZE] } else { sizes };
            measure_file(row, &FormFile::parse(text)?, sizes, baseline, setup)
        }
        Costs::Coverage => coverage::measure(row, baseline, setup),
        Costs::Expiry => expiry::measure(row, baseline, setup),
    }
}

fn measure_file(
    row: &Row,
    file: &FormFile,
    sizes: &[u64],
    baseline: Spec,
    setup: &Setup,
) -> Result<Outcome> {
    // A disk's sync takes as much CPU time as a hundred cheap commands.
    let tmpfs = RunDir::new(&setup.delayed_dir)?;
    let mut setup = setup.clone();
    if !file.forms.iter().any(|form| form.includes_checkpoint) {
        setup.dir = tmpfs.path().to_owned();
    }
    let mut subjects = Vec::new();
    for size in sizes {
        for spec in [KVD, baseline] {
            let mut subject = Subject::start(spec, *size, &setup)?;
            subject.load(file)?;
            subjects.push(subject);
        }
    }
    subjects.iter().try_for_each(Subject::await_checkpoint)?;
    let peer_commands = coverage::command_table(&subjects[1].system)?;

    let mut costs = Vec::new();
    let mut notes = Vec::new();
    let mut failures = Vec::new();
    for form in file
        .forms
        .iter()
        .filter(|form| form.is_selected(&setup.forms))
    {
        let is_known = form
            .commands
            .iter()
            .all(|command| peer_commands.keys().any(|name| command.calls(name)));
        if !is_known {
            notes.push(format!("the peer lacks `{}`", form.name));
            continue;
        }
        match measure_form(form, file, &mut subjects, sizes, &setup) {
            Ok(cost) => costs.push(cost),
            Err(error) => {
                failures.push(format!("\n  `{}`: {error:#}", form.name));
                subjects
                    .iter_mut()
                    .try_for_each(|subject| subject.reload(file))?;
            }
        }
    }
    ensure!(failures.is_empty(), "forms failed:{}", failures.concat());
    Ok(outcome(row, costs, notes))
}

/// `subjects` holds kvd and then the baseline for each size. They take turns in every round, so
/// that a busy moment of the machine meets them alike.
fn measure_form(
    form: &Form,
    file: &FormFile,
    subjects: &mut [Subject],
    sizes: &[u64],
    setup: &Setup,
) -> Result<FormCost> {
    let mut counts = Vec::new();
    let mut rounds = Vec::new();
    for subject in subjects.iter_mut() {
        counts.push(subject.calibrate(form)?);
        rounds.push(Vec::new());
    }
    let usual_rounds = setup.sizes.rounds * form.rounds_factor;
    for round in 0..usual_rounds * CONFIRMATION_FACTOR {
        if round == usual_rounds
            && (form.includes_checkpoint || !summarize(form, sizes, &rounds, setup).grows_faster())
        {
            break;
        }
        for (at, subject) in subjects.iter_mut().enumerate() {
            rounds[at].push(subject.round(form, counts[at])?);
        }
    }
    for subject in subjects {
        subject.run(&file.checks, 1)?;
    }
    Ok(summarize(form, sizes, &rounds, setup))
}

/// The medians of each subject's rounds.
fn summarize(form: &Form, sizes: &[u64], rounds: &[Vec<CallCost>], setup: &Setup) -> FormCost {
    let sizes = sizes.iter().zip(rounds.chunks(2)).map(|(size, pair)| {
        let medians = |figure: fn(&CallCost) -> f64| {
            [&pair[0], &pair[1]].map(|side| median(&side.iter().map(figure).collect::<Vec<_>>()))
        };
        let [ours_us, theirs_us] = medians(|cost| cost.cpu_us);
        let written_bytes = form
            .includes_checkpoint
            .then(|| medians(|cost| cost.written_bytes));
        SizeCost {
            size: *size,
            ours_us,
            theirs_us,
            written_bytes,
        }
    });
    FormCost {
        name: form.name.clone(),
        target: form.target.filter(|_| setup.baseline.is_none()),
        sizes: sizes.collect(),
    }
}

/// The figure is the highest ratio of any form.
fn outcome(row: &Row, costs: Vec<FormCost>, notes: Vec<String>) -> Outcome {
    let highest = costs
        .iter()
        .map(FormCost::highest_ratio)
        .fold(0.0, f64::max);
    Outcome {
        costs,
        notes,
        ..Outcome::new(row, vec![highest], Vec::new())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rows::{self, Method};

    #[test]
    fn every_file_of_forms_parses() {
        for row in rows::all() {
            if let Method::Costs(Costs::Forms(text, _), _) = row.method {
                assert!(!FormFile::parse(text).unwrap().forms.is_empty());
            }
        }
    }
}
