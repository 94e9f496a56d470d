//! What a client has set up on its connection during an import.

use kvd_core::command::replicated::acl::DEFAULT_USER;
use kvd_core::command::session::effect::Credentials;
use kvd_core::keyspace::Db;
use kvd_core::resp::Protocol;

use crate::server::logins::Logins;
use crate::server::session::Session;

pub(crate) struct EarlySetup {
    /// The credentials of the last successful login.
    pub(super) credentials: Option<Credentials>,
    pub(super) protocol: Protocol,
    pub(super) db: Db,
    pub(super) name: String,
    pub(super) library: String,
    pub(super) library_version: String,
    pub(super) transaction: EarlyTransaction,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum EarlyTransaction {
    None,
    Open,
    /// One of its commands was refused, so the others must not run either.
    Failed,
}

impl Default for EarlySetup {
    fn default() -> Self {
        EarlySetup {
            credentials: None,
            protocol: Protocol::Resp2,
            db: Db::FIRST,
            name: String::new(),
            library: String::new(),
            library_version: String::new(),
            transaction: EarlyTransaction::None,
        }
    }
}

impl EarlySetup {
    /// Continues in a new session of the server, which checks the login again.
    pub(in crate::server) fn restore(self, session: &mut Session, logins: &Logins) {
        if let Some(Credentials { username, password }) = &self.credentials {
            let name = username.as_deref().unwrap_or(DEFAULT_USER);
            let login = logins.attempt_login(name, Some(password));
            if !login.authenticated {
                return session.close();
            }
            session.log_in(logins.set_login(&session.entry, login));
        }
        session.set_protocol(self.protocol);
        session.select(self.db);
        if self.transaction != EarlyTransaction::None {
            session.begin_transaction();
        }
        if self.transaction == EarlyTransaction::Failed
            && let Some(transaction) = session.transaction_mut()
        {
            transaction.fail();
        }
        let mut info = session.entry.info();
        info.name = self.name;
        info.library = self.library;
        info.library_version = self.library_version;
    }
}
