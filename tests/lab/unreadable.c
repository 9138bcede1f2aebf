/* A library to preload: a read of a file fails with EIO if it meets the mark of a bad sector. So, as on a disk, the
 * sector stays bad until it is overwritten. */
#define _GNU_SOURCE
#include <errno.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

static ssize_t judge(int file, const void *bytes, ssize_t count) {
  struct stat found;
  if (count > 0 && memmem(bytes, count, "!BADSECT", 8) && fstat(file, &found) == 0 && S_ISREG(found.st_mode)) {
    errno = EIO;
    return -1;
  }
  return count;
}

ssize_t read(int file, void *bytes, size_t count) { return judge(file, bytes, syscall(SYS_read, file, bytes, count)); }

ssize_t pread64(int file, void *bytes, size_t count, off64_t offset) {
  return judge(file, bytes, syscall(SYS_pread64, file, bytes, count, offset));
}
