//! Sockets and files for the tasks of the [background executor](super::tasks), on glommio or on tokio.

use std::fs::File;
use std::future::poll_fn;
use std::io;
use std::net::{Shutdown, SocketAddr, TcpListener};
use std::os::fd::{FromRawFd, IntoRawFd};
use std::os::unix::fs::FileExt;
use std::pin::Pin;
use std::sync::Arc;

use futures_lite::{AsyncReadExt, AsyncWriteExt};
use glommio::io::BufferedFile;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::runtime::os::tasks::{blocking, is_on_tokio};
use crate::wal::AlignedBuffer;

/// A socket that accepts connections.
pub(crate) enum Listener {
    Glommio(glommio::net::TcpListener),
    Tokio(tokio::net::TcpListener),
}

impl Listener {
    /// Takes a bound socket. glommio's own `bind` would share the port with a second server (`SO_REUSEPORT`).
    pub(crate) fn adopt(listener: TcpListener) -> io::Result<Listener> {
        if is_on_tokio() {
            listener.set_nonblocking(true)?;
            return tokio::net::TcpListener::from_std(listener).map(Listener::Tokio);
        }
        // SAFETY: the descriptor is an open socket, and `into_raw_fd` gives up its ownership.
        Ok(Listener::Glommio(unsafe { glommio::net::TcpListener::from_raw_fd(listener.into_raw_fd()) }))
    }

    pub(crate) async fn accept(&self) -> io::Result<Stream> {
        Ok(match self {
            Listener::Glommio(listener) => Stream::Glommio(Box::new(listener.accept().await?)),
            Listener::Tokio(listener) => Stream::Tokio(listener.accept().await?.0),
        })
    }
}

/// A TCP connection.
pub(crate) enum Stream {
    Glommio(Box<glommio::net::TcpStream>),
    Tokio(tokio::net::TcpStream),
}

impl Stream {
    pub(crate) fn peer_addr(&self) -> io::Result<SocketAddr> {
        match self {
            Stream::Glommio(stream) => Ok(stream.peer_addr()?),
            Stream::Tokio(stream) => stream.peer_addr(),
        }
    }

    pub(crate) async fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        match self {
            Stream::Glommio(stream) => stream.read(into).await,
            Stream::Tokio(stream) => {
                let mut into = ReadBuf::new(into);
                poll_fn(|context| Pin::new(&mut *stream).poll_read(context, &mut into)).await?;
                Ok(into.filled().len())
            }
        }
    }

    pub(crate) async fn write_all(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let count = match self {
                Stream::Glommio(stream) => stream.write(bytes).await?,
                Stream::Tokio(stream) => poll_fn(|context| Pin::new(&mut *stream).poll_write(context, bytes)).await?,
            };
            if count == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
            bytes = &bytes[count..];
        }
        Ok(())
    }

    /// Closes the sending side.
    pub(crate) async fn shutdown(&mut self) -> io::Result<()> {
        match self {
            Stream::Glommio(stream) => Ok(stream.shutdown(Shutdown::Write).await?),
            Stream::Tokio(stream) => poll_fn(|context| Pin::new(&mut *stream).poll_shutdown(context)).await,
        }
    }
}

/// A file that is only read.
pub(crate) enum FileReader {
    Glommio(BufferedFile),
    Tokio(Arc<File>),
}

impl FileReader {
    /// Takes an open file. It may have `O_DIRECT`: reads of more than 64 KiB go into buffers that are aligned to 4 KiB.
    pub(crate) fn adopt(file: File) -> FileReader {
        if is_on_tokio() {
            return FileReader::Tokio(Arc::new(file));
        }
        // SAFETY: the descriptor is an open file, and `into_raw_fd` gives up its ownership.
        FileReader::Glommio(unsafe { BufferedFile::from_raw_fd(file.into_raw_fd()) })
    }

    /// Reads up to `bytes`, and passes them to `consume`.
    pub(crate) async fn read_at<T>(
        &self,
        offset: u64,
        bytes: usize,
        consume: impl FnOnce(&[u8]) -> T,
    ) -> io::Result<T> {
        match self {
            FileReader::Glommio(file) => Ok(consume(&file.read_at(offset, bytes).await.map_err(os_error)?)),
            FileReader::Tokio(file) => {
                let file = Arc::clone(file);
                let mut buffer = AlignedBuffer::zeroed(bytes);
                let (count, buffer) = blocking(move || (file.read_at(&mut buffer, offset), buffer)).await;
                Ok(consume(&buffer[..count?]))
            }
        }
    }

    /// Closes it on another thread: that takes long if the file was removed meanwhile. A failure loses nothing.
    pub(crate) async fn close(self) {
        match self {
            FileReader::Glommio(file) => drop(file.close().await),
            FileReader::Tokio(file) => blocking(move || drop(file)).await,
        }
    }
}

/// The error with its number, which glommio's own conversion drops.
fn os_error(error: glommio::GlommioError<()>) -> io::Error {
    error.raw_os_error().map_or_else(|| error.into(), io::Error::from_raw_os_error)
}
