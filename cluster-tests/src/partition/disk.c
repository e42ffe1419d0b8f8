/* Has a process' disk fail: while the file that DISK_FAULT names says "full", writes to files end with ENOSPC; while it says
 * "sync", syncs end with EIO, and while it says "late", they take their time. A server is started with it as LD_PRELOAD; see nemesis/disks.rs.
 * While it says "hang", writes at an offset do not return.
 *
 * What it refuses of the file DISK_FILE it notes by making the file DISK_REFUSED: whoever was refused that must not go on.
 *
 * What a process has written outlives it, because the system has it; a machine that loses its power loses what was not synced. So
 * before each change of the file DISK_FILE, DISK_UNDO gets what was there: the place, how many bytes it had, how long the file was,
 * and the bytes. A sync that succeeds empties it.
 *
 * Append-only files need less: a sync of any other file makes DISK_UNDO.INODE as long as that file was. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <unistd.h>

/* In microseconds. */
#define LATE 50000

static pthread_mutex_t turn = PTHREAD_MUTEX_INITIALIZER;

static char fault(void) {
  const char *path = getenv("DISK_FAULT");
  char first = 0;
  int saved = errno, file = path ? open(path, O_RDONLY | O_CLOEXEC) : -1;
  if (file >= 0) {
    if (read(file, &first, 1) != 1) first = 0;
    close(file);
  }
  errno = saved;
  return first;
}

/* How long the file is, if it is the one that is watched; -1 of others. */
static int64_t watched(int file) {
  const char *path = getenv("DISK_FILE");
  struct stat named, open;
  if (!path || stat(path, &named) || fstat(file, &open)) return -1;
  return named.st_ino == open.st_ino && named.st_dev == open.st_dev ? open.st_size : -1;
}

/* Has a call fail with that error, and notes it if it was about the file that is watched. */
static int refuse(int file, int error) {
  const char *note = getenv("DISK_REFUSED");
  if (note && watched(file) >= 0) close(open(note, O_WRONLY | O_CREAT | O_CLOEXEC, 0600));
  errno = error;
  return -1;
}

static int undo(int flags) { return open(getenv("DISK_UNDO"), O_WRONLY | O_CREAT | O_CLOEXEC | flags, 0600); }

/* Keeps what is in that part of a file. Whoever cannot do that must not go on: what is lost would be too little. */
static void keep(int file, int64_t length, off64_t from, off64_t to) {
  if (to > length) to = length;
  uint64_t count = to > from ? (uint64_t)(to - from) : 0, head[3] = {(uint64_t)from, count, (uint64_t)length};
  char *bytes = malloc(sizeof head + count);
  if (!bytes) abort();
  __builtin_memcpy(bytes, head, sizeof head);
  if (pread64(file, bytes + sizeof head, count, from) != (ssize_t)count) abort();
  int kept = undo(O_APPEND);
  if (write(kept, bytes, sizeof head + count) != (ssize_t)(sizeof head + count)) abort();
  close(kept);
  free(bytes);
}

static void note_synced(const struct stat *file) {
  if (!getenv("DISK_UNDO")) return;
  char path[4096];
  snprintf(path, sizeof path, "%s.%llu", getenv("DISK_UNDO"), (unsigned long long)file->st_ino);
  int note = open(path, O_WRONLY | O_CREAT | O_CLOEXEC, 0600);
  if (note < 0 || truncate(path, file->st_size)) abort();
  close(note);
}

static int sync_or_fail(const char *name, int file) {
  if (fault() == 's') return refuse(file, EIO);
  struct stat before;
  int is_other = !fstat(file, &before) && S_ISREG(before.st_mode) && watched(file) < 0;
  if (fault() == 'l') usleep(LATE);
  int (*real)(int) = (int (*)(int))dlsym(RTLD_NEXT, name);
  pthread_mutex_lock(&turn);
  int result = real(file);
  if (!result && watched(file) >= 0) close(undo(O_TRUNC));
  if (!result && is_other) note_synced(&before);
  pthread_mutex_unlock(&turn);
  return result;
}

int fsync(int file) { return sync_or_fail("fsync", file); }
int fdatasync(int file) { return sync_or_fail("fdatasync", file); }

ssize_t pwrite64(int file, const void *bytes, size_t count, off64_t offset) {
  while (fault() == 'h') usleep(LATE);
  if (fault() == 'f') return refuse(file, ENOSPC);
  ssize_t (*real)(int, const void *, size_t, off64_t) =
      (ssize_t(*)(int, const void *, size_t, off64_t))dlsym(RTLD_NEXT, "pwrite64");
  pthread_mutex_lock(&turn);
  int64_t length = watched(file);
  if (length >= 0) keep(file, length, offset, offset + (off64_t)count);
  ssize_t result = real(file, bytes, count, offset);
  pthread_mutex_unlock(&turn);
  return result;
}

int ftruncate64(int file, off64_t length) {
  int (*real)(int, off64_t) = (int (*)(int, off64_t))dlsym(RTLD_NEXT, "ftruncate64");
  pthread_mutex_lock(&turn);
  int64_t before = watched(file);
  if (before >= 0) keep(file, before, length, before);
  int result = real(file, length);
  pthread_mutex_unlock(&turn);
  return result;
}
