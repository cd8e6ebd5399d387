// Holds the namespaces of a pod while its containers come and go. Waits for children that were left to it.
#include <signal.h>
#include <sys/wait.h>
#include <unistd.h>

static void leave(int) {
  _exit(0);
}

static void collect(int) {
  while (waitpid(-1, NULL, WNOHANG) > 0) {
  }
}

int main(int count, char **) {
  // `kubeadm upgrade` checks the cluster with a Job that runs `/pause -v`.
  if (count > 1) return 0;

  signal(SIGTERM, leave);
  signal(SIGINT, leave);
  signal(SIGCHLD, collect);
  for (;;) pause();
}
