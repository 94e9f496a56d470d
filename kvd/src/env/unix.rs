//! A listener on a unix socket, and the file that names it.

use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::os::fd::{AsFd as _, BorrowedFd};
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use tokio::net::{UnixListener, UnixSocket, UnixStream};

use crate::env::{BoxFuture, Detached, Io, Listener, Stream};

/// The room in Linux's `sun_path`, without the final NUL.
const PATH_BYTES_MAX: usize = 107;

/// The file of a listening socket. Dropping it removes the file, unless it has been replaced.
#[derive(Debug)]
pub struct SocketFile {
    path: PathBuf,
    inode: (u64, u64),
}

impl SocketFile {
    /// Listens at `path`, in place of a socket that a killed process has left there.
    ///
    /// # Errors
    ///
    /// A process listens there, the path is another kind of file, or it cannot be bound.
    pub async fn listen(
        path: &Path,
        permissions: Option<u32>,
        backlog: u32,
    ) -> io::Result<(Self, Box<dyn Listener>)> {
        if path.as_os_str().len() > PATH_BYTES_MAX {
            let text = format!("the path of a socket may have at most {PATH_BYTES_MAX} bytes");
            return Err(io::Error::other(text));
        }
        remove_stale(path).await?;
        let socket = UnixSocket::new_stream()?;
        socket.bind(path)?;
        let file = SocketFile {
            path: path.to_owned(),
            inode: inode(path)?,
        };
        // Before `listen`, so that nobody connects under the umask's permissions.
        if let Some(bits) = permissions {
            fs::set_permissions(path, Permissions::from_mode(bits))?;
        }
        let listener = socket.listen(backlog)?;
        // Redis's form for both ends of such a connection.
        let addr = format!("{}:0", path.display());
        Ok((file, Box::new(Bound { listener, addr })))
    }
}

impl Drop for SocketFile {
    fn drop(&mut self) {
        if inode(&self.path).is_ok_and(|inode| inode == self.inode) {
            // The next start removes a file that remains.
            let _ = fs::remove_file(&self.path);
        }
    }
}

fn inode(path: &Path) -> io::Result<(u64, u64)> {
    path.symlink_metadata().map(|file| (file.dev(), file.ino()))
}

async fn remove_stale(path: &Path) -> io::Result<()> {
    let Ok(file) = path.symlink_metadata() else {
        return Ok(());
    };
    if !file.file_type().is_socket() {
        return Err(io::Error::other("the path exists and is not a socket"));
    }
    match UnixStream::connect(path).await {
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => fs::remove_file(path),
        // A full accept queue has a listener too.
        Err(error) if error.kind() != ErrorKind::WouldBlock => Err(error),
        _ => Err(io::Error::other("the socket is in use by another process")),
    }
}

struct Bound {
    listener: UnixListener,
    addr: String,
}

impl Listener for Bound {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Stream, String)>> {
        Box::pin(async move {
            let (stream, _) = self.listener.accept().await?;
            Ok((Box::new(stream) as Stream, self.addr.clone()))
        })
    }

    fn local_addr(&self) -> String {
        self.addr.clone()
    }
}

impl Io for UnixStream {
    fn is_unix(&self) -> bool {
        true
    }

    fn socket(&self) -> Option<BorrowedFd<'_>> {
        Some(self.as_fd())
    }

    fn detach(self: Box<Self>) -> Result<Detached, Stream> {
        Ok(Box::new(move || {
            Ok(Box::new(UnixStream::from_std(self.into_std()?)?) as Stream)
        }))
    }
}
