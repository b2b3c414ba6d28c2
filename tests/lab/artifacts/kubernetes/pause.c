/* The pause container: holds a pod's namespaces and reaps zombies. */
#include <signal.h>
#include <string.h>
#include <sys/wait.h>
#include <unistd.h>

static void stop(int signal) { (void)signal; _exit(0); }
static void reap(int signal) { (void)signal; while (waitpid(-1, 0, WNOHANG) > 0); }

int main(int argc, char **argv) {
  if (argc > 1 && !strcmp(argv[1], "-v")) return 0; /* used by kubeadm's upgrade health check */
  signal(SIGINT, stop);
  signal(SIGTERM, stop);
  signal(SIGCHLD, reap);
  for (;;) pause();
}
