// Preloaded into a job guard to make steps of its setup fail as a restrictive host would. DENY lists the steps.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <sched.h>
#include <stdarg.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

static int denied(const char *step) {
  const char *steps = getenv("DENY");
  if (!steps || !strstr(steps, step)) return 0;
  errno = EACCES;
  return 1;
}

long syscall(long number, ...) {
  long args[6];
  va_list list;
  va_start(list, number);
  for (int i = 0; i < 6; i++) args[i] = va_arg(list, long);
  va_end(list);
  long flags = number == SYS_clone ? args[0] : number == SYS_clone3 ? *(long *)args[0] : 0;
  if ((flags & CLONE_NEWPID) && denied(flags & CLONE_NEWUSER ? "user-clone" : "root-clone")) return -1;
  if (number == SYS_mount_setattr && denied("mount-setattr")) return -1;
  long (*next)(long, ...) = dlsym(RTLD_NEXT, "syscall");
  return next(number, args[0], args[1], args[2], args[3], args[4], args[5]);
}

int open64(const char *path, int flags, int mode) {
  static const char own[] = "/proc/self/";
  if (!strcmp(path, "/proc/self/setgroups") && denied("crash")) _exit(1);
  if (!strncmp(path, own, sizeof own - 1) && denied(path + sizeof own - 1)) return -1;
  int (*next)(const char *, int, ...) = dlsym(RTLD_NEXT, "open64");
  return next(path, flags, mode);
}

int mount(const char *source, const char *target, const char *type, unsigned long flags, const void *data) {
  if (denied("proc-mount")) return -1;
  int (*next)(const char *, const char *, const char *, unsigned long, const void *) = dlsym(RTLD_NEXT, "mount");
  return next(source, target, type, flags, data);
}

int mkdir(const char *path, unsigned mode) {
  if (strstr(path, "/metastore-job-") && denied("job-group")) return -1;
  int (*next)(const char *, unsigned) = dlsym(RTLD_NEXT, "mkdir");
  return next(path, mode);
}
