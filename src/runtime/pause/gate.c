/* Delays a container's command until the agent has set up its network, and then executes it: gate COMMAND [ARGUMENT...]
 * docker/gate.rs describes the protocol. */
#include "syscall.h"

#include <fcntl.h>
#include <limits.h>
#include <sys/socket.h>
#include <sys/un.h>

static const struct sockaddr_un agent = {AF_UNIX, "/dev/.skein/socket"};

static int is_missing(const char *path) { return call(SYS_faccessat, AT_FDCWD, (long)path, F_OK, 0) == -ENOENT; }

static const char *search_path(char **env) {
  for (; *env; env++) {
    const char *entry = *env, *prefix = "PATH=";
    while (*prefix && *entry == *prefix)
      entry++, prefix++;
    if (!*prefix)
      return entry;
  }
  return "";
}

/* Returns the file of a command, or NULL. Gives up on a relative directory, for which versions of runc differ. */
static const char *find(const char *name, const char *dirs) {
  static char file[PATH_MAX];
  for (const char *c = name; *c; c++)
    if (*c == '/')
      return name;
  while (*dirs == '/') {
    char *end = file, *const limit = file + sizeof file - 2;
    while (*dirs && *dirs != ':' && end < limit)
      *end++ = *dirs++;
    *end++ = '/';
    for (const char *c = name; *c && end < limit;)
      *end++ = *c++;
    if (end >= limit)
      break;
    *end = 0;
    if (!is_missing(file))
      return file;
    dirs += *dirs == ':';
  }
  return NULL;
}

static void run(char **command, char **env) {
  char byte = 0;
  long fd = call(SYS_socket, AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, 0);
  if (call(SYS_connect, fd, (long)&agent, sizeof agent, 0) == 0) {
    call(SYS_read, fd, (long)&byte, 1, 0);
    const char *file = *command ? find(*command, search_path(env)) : NULL;
    if (file && is_missing(agent.sun_path))
      call(SYS_execve, (long)file, (long)command, (long)env, 0);
    call(SYS_write, fd, (long)&byte, 1, 0);
  }
  call(SYS_exit_group, 128, 0, 0, 0);
}

#ifdef BARE
/* The kernel leaves argc on the stack, then the arguments and the environment, each ended by NULL. */
__attribute__((used)) void start(char **stack) { run(stack + 2, stack + 2 + (long)stack[0]); }

__asm__(".text\n.balign 4\n.globl _start\n.type _start, %function\n_start:\n"
#if defined(__x86_64__)
        "mov %rsp, %rdi\ncall start\n"
#elif defined(__aarch64__)
        "mov x0, sp\nbl start\n"
#elif defined(__arm__)
        "mov r0, sp\nbl start\n"
#endif
);
#else
int main(int count, char **arguments) { run(arguments + (count > 0), environ); }
#endif
