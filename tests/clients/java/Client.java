import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.concurrent.TimeUnit.SECONDS;

import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.KV;
import io.etcd.jetcd.KeyValue;
import io.etcd.jetcd.Watch;
import io.etcd.jetcd.common.exception.ErrorCode;
import io.etcd.jetcd.common.exception.EtcdException;
import io.etcd.jetcd.lease.LeaseKeepAliveResponse;
import io.etcd.jetcd.options.PutOption;
import io.etcd.jetcd.options.WatchOption;
import io.grpc.netty.GrpcSslContexts;
import io.grpc.stub.StreamObserver;
import java.io.File;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.atomic.AtomicLong;

/**
 * A service that uses jetcd. What it does and prints is described in tests/peers/clients.rs, as
 * for the clients in other languages beside this folder.
 */
public class Client {
  /** Time limit in seconds; a healthy cluster needs less for every call. */
  private static final int PATIENCE = 30;

  public static void main(String[] arguments) {
    int status = 0;
    try {
      run(arguments[0].split(","), Integer.parseInt(arguments[1]));
    } catch (Exception error) {
      System.out.println("failed: " + error);
      status = 1;
    }
    System.exit(status);
  }

  private static void run(String[] endpoints, int ttl) throws Exception {
    var builder = io.etcd.jetcd.Client.builder();
    var folder = System.getenv("CERTIFICATES");
    if (folder != null) {
      var client = folder + "/healthcheck-client";
      var encryption = GrpcSslContexts.forClient().trustManager(new File(folder + "/ca.crt"))
          .keyManager(new File(client + ".crt"), new File(client + ".key"));
      builder.sslContext(encryption.build());
    }
    try (var client = builder.endpoints(endpoints).build()) {
      var kv = client.getKVClient();
      var lease = client.getLeaseClient().grant(ttl).get(PATIENCE, SECONDS);
      client.getLeaseClient().keepAlive(lease.getID(), new Renewals());
      var leased = bytes("leased");
      var withLease = PutOption.builder().withLeaseId(lease.getID()).build();
      kv.put(leased, bytes(""), withLease).get(PATIENCE, SECONDS);

      var name = bytes("lock");
      var lock = client.getLockClient().lock(name, lease.getID()).get(PATIENCE, SECONDS).getKey();

      var events = new LinkedBlockingQueue<KeyValue>();
      watchNumbers(client.getWatchClient(), lease.getHeader().getRevision(), events);

      String puts = putNumbers(kv, events);
      // If the lease still exists after this time, it was renewed after the failover.
      SECONDS.sleep(ttl);
      for (var key : new ByteSequence[] {leased, lock}) {
        if (kv.get(key).get(PATIENCE, SECONDS).getCount() != 1) {
          throw new Exception("the key " + key + " is gone");
        }
      }
      client.getLockClient().unlock(lock).get(PATIENCE, SECONDS);
      System.out.println(puts);
    }
  }

  /**
   * Watches the changes after a revision. The library resumes a watch by itself, except if gRPC
   * reports the lost connection as "channel closed". That happens now and then, with etcd too.
   */
  private static void watchNumbers(Watch watch, long after, BlockingQueue<KeyValue> events) {
    var seen = new AtomicLong(after);
    var numbers = WatchOption.builder().isPrefix(true).withRevision(after + 1).build();
    watch.watch(bytes("numbers/"), numbers, response -> {
      for (var event : response.getEvents()) {
        seen.set(event.getKeyValue().getModRevision());
        events.add(event.getKeyValue());
      }
    }, error -> {
      System.out.println("watch: " + error);
      var isUnknown = ((EtcdException) error).getErrorCode() == ErrorCode.UNKNOWN;
      if (isUnknown && "channel closed".equals(error.getMessage())) {
        watchNumbers(watch, seen.get(), events);
      }
    });
  }

  /** Writes 1, 2, 3, … until standard input is closed. Then checks that the watch saw each. */
  private static String putNumbers(KV kv, BlockingQueue<KeyValue> events) throws Exception {
    CompletableFuture<Void> ended = CompletableFuture.runAsync(Client::waitForEndOfInput);
    int last = 0;
    int repeated = 0;
    while (!ended.isDone()) {
      last++;
      while (!put(kv, last)) {
        repeated++;
      }
      if (last == 1) {
        System.out.println("ready");
      }
      if (last % 100 == 0) {
        System.out.println(last + " puts");
      }
    }
    int seen = checkEvents(events, last);
    return last + " puts, " + repeated + " repeated, " + seen + " events";
  }

  private static void waitForEndOfInput() {
    try {
      System.in.readAllBytes();
    } catch (IOException error) {
      throw new UncheckedIOException(error);
    }
  }

  private static boolean put(KV kv, int number) throws InterruptedException {
    var put = kv.put(bytes("numbers/" + number), bytes("" + number));
    try {
      put.get(2, SECONDS);
      return true;
    } catch (ExecutionException | TimeoutException error) {
      put.cancel(true);
      return false;
    }
  }

  /** Takes events up to the number {@code last}. A repeated put may have two events. */
  private static int checkEvents(BlockingQueue<KeyValue> events, int last) throws Exception {
    int count = 0;
    int seen = 0;
    long revision = 0;
    while (seen < last) {
      var event = events.poll(PATIENCE, SECONDS);
      if (event == null) {
        throw new Exception("no event came after " + seen + " of " + last);
      }
      int number = Integer.parseInt(event.getValue().toString(UTF_8));
      if (number > seen + 1 || event.getModRevision() <= revision) {
        throw new Exception("after " + seen + " at revision " + revision + " came " + number
            + " at " + event.getModRevision());
      }
      seen = Math.max(seen, number);
      revision = event.getModRevision();
      count++;
    }
    return count;
  }

  private static ByteSequence bytes(String text) {
    return ByteSequence.from(text, UTF_8);
  }

  /** After an error, the library continues to renew; the lease's keys show whether it did. */
  private static class Renewals implements StreamObserver<LeaseKeepAliveResponse> {
    @Override
    public void onNext(LeaseKeepAliveResponse renewed) {}

    @Override
    public void onError(Throwable error) {}

    @Override
    public void onCompleted() {}
  }
}
