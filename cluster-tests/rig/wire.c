// A delay line for a network namespace of its own, since many kernels lack netem.
//
// What is sent from 10.9.0.1 to 10.9.0.2 comes back later with the two addresses swapped. So a server that listens on
// 10.9.0.1 is reached through this program at 10.9.0.2. Each line on standard input sets the one-way delay in microseconds,
// and two ports between which all packets are dropped.
#define _GNU_SOURCE
#include <fcntl.h>
#include <linux/if.h>
#include <linux/if_tun.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/prctl.h>
#include <time.h>
#include <unistd.h>

enum { HELD_MAX = 8192, PACKET_MAX = 1600, IPV4 = 0x45, SOURCE = 12, DESTINATION = 16, PORTS = 20 };

struct packet {
  long due;
  int size;
  unsigned char bytes[PACKET_MAX];
};

// A ring of the packets under way, from `head` to `tail`.
static struct packet held[HELD_MAX];
static long head, tail;
static long delay;
static int cut[2];

static long now(void) {
  struct timespec time;
  clock_gettime(CLOCK_MONOTONIC, &time);
  return time.tv_sec * 1000000 + time.tv_nsec / 1000;
}

// Reads the next line, or exits at the end of the input.
static void read_settings(void) {
  char line[32] = {0};
  for (int at = 0; at < 31 && (at == 0 || line[at - 1] != '\n'); at++)
    if (read(0, line + at, 1) != 1) exit(0);
  if (sscanf(line, "%ld %d %d", &delay, cut, cut + 1) != 3) exit(2);
}

static int is_cut(const unsigned char *ports) {
  int from = ports[0] << 8 | ports[1], to = ports[2] << 8 | ports[3];
  return (from == cut[0] && to == cut[1]) || (from == cut[1] && to == cut[0]);
}

static void take_packets(int tun) {
  while (tail - head < HELD_MAX) {
    struct packet *packet = &held[tail % HELD_MAX];
    packet->size = read(tun, packet->bytes, PACKET_MAX);
    if (packet->size <= 0) return;
    if (packet->bytes[0] != IPV4 || is_cut(packet->bytes + PORTS)) continue;
    // Swapping the addresses leaves all checksums right.
    unsigned char source[4];
    memcpy(source, packet->bytes + SOURCE, 4);
    memcpy(packet->bytes + SOURCE, packet->bytes + DESTINATION, 4);
    memcpy(packet->bytes + DESTINATION, source, 4);
    packet->due = now() + delay;
    tail++;
  }
}

int main(void) {
  int tun = open("/dev/net/tun", O_RDWR | O_NONBLOCK);
  struct ifreq request = {.ifr_name = "wire", .ifr_flags = IFF_TUN | IFF_NO_PI};
  if (ioctl(tun, TUNSETIFF, &request)) return perror("wire"), 2;
  if (system("ip addr add 10.9.0.1/24 dev wire && ip link set wire txqueuelen 4000 up")) return 2;
  prctl(PR_SET_TIMERSLACK, 1000);
  puts("ready");
  fflush(stdout);
  for (;;) {
    long left = head < tail ? held[head % HELD_MAX].due - now() : 900000;
    struct timespec wait = {0, left > 0 ? left * 1000 : 0};
    struct pollfd ready[] = {{tun, POLLIN}, {0, POLLIN}};
    ppoll(ready, 2, &wait, NULL);
    if (ready[1].revents) read_settings();
    if (ready[0].revents) take_packets(tun);
    for (; head < tail && held[head % HELD_MAX].due <= now(); head++)
      if (write(tun, held[head % HELD_MAX].bytes, held[head % HELD_MAX].size) < 0) perror("wire");
  }
}
