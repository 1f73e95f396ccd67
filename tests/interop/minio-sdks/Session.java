import io.minio.*;
import io.minio.messages.*;
import java.io.ByteArrayInputStream;
import java.net.URI;
import java.time.ZonedDateTime;
import java.util.*;

/** Uses each family of calls of minio-java, and prints "ok" or what failed. Arguments: URL ACCESS_KEY SECRET_KEY */
public class Session {
  static final String B = "java", LOCKED = "java-locked";
  static final int PART = 5 << 20;
  static final Map<String, String> PAIR = Map.of("a", "b");
  static final List<String> failures = new ArrayList<>();
  static MinioClient s3;

  interface Step {
    void run() throws Exception;
  }

  public static void main(String[] arguments) {
    s3 = MinioClient.builder().endpoint(arguments[0]).credentials(arguments[1], arguments[2]).build();
    step("buckets", () -> {
      s3.makeBucket(MakeBucketArgs.builder().bucket(B).build());
      s3.makeBucket(MakeBucketArgs.builder().bucket(LOCKED).objectLock(true).build());
      equal(false, s3.bucketExists(BucketExistsArgs.builder().bucket("missing").build()));
      equal(true, s3.listBuckets().stream().anyMatch(one -> one.name().equals(B)));
    });
    step("objects", () -> {
      equal(put(B, "/k", 4).etag(), stat("k").etag());
      equal(PAIR, stat("/k").userMetadata());
      equal(3, s3.getObject(GetObjectArgs.builder().bucket(B).object("k").offset(1L).build()).readAllBytes().length);
      var link = GetPresignedObjectUrlArgs.builder().method(io.minio.http.Method.GET).bucket(B).object("/k");
      equal(4, URI.create(s3.getPresignedObjectUrl(link.build())).toURL().openStream().readAllBytes().length);
    });
    step("listings", () -> {
      equal(List.of("k"), names(ListObjectsArgs.builder().fetchOwner(true).includeUserMetadata(true)));
      equal(List.of("k"), names(ListObjectsArgs.builder().useApiVersion1(true)));
      equal(List.of("k"), names(ListObjectsArgs.builder().includeVersions(true)));
    });
    step("upload", () -> equal(put(B, "large", PART + 1).etag().replace("\"", ""), stat("large").etag()));
    step("parts", () -> {
      var low = MinioAsyncClient.builder().endpoint(arguments[0]).credentials(arguments[1], arguments[2]).build();
      var id = low.createMultipartUploadAsync(B, null, "parts", null, null).get().result().uploadId();
      low.uploadPartAsync(B, null, "parts", new byte[1], 1, id, 1, null, null).get();
      var parts = low.listPartsAsync(B, null, "parts", null, null, id, null, null).get().result().partList();
      low.completeMultipartUploadAsync(B, null, "parts", id, parts.toArray(new Part[0]), null, null).get();
    });
    step("copy", () -> {
      var copy = CopyObjectArgs.builder().bucket(B).object("copy");
      s3.copyObject(copy.source(CopySource.builder().bucket(B).object("/k").build()).build());
      equal(4L, stat("copy").size());
    });
    step("composition", () -> {
      var sources = List.of("large", "k").stream().map(key -> ComposeSource.builder().bucket(B).object(key).build());
      s3.composeObject(ComposeObjectArgs.builder().bucket(B).object("joined").sources(sources.toList()).build());
      equal(PART + 5L, stat("joined").size());
    });
    step("tags", () -> {
      equal(Map.of(), s3.getBucketTags(GetBucketTagsArgs.builder().bucket(B).build()).get());
      s3.setBucketTags(SetBucketTagsArgs.builder().bucket(B).tags(PAIR).build());
      equal(PAIR, s3.getBucketTags(GetBucketTagsArgs.builder().bucket(B).build()).get());
      s3.setObjectTags(SetObjectTagsArgs.builder().bucket(B).object("k").tags(PAIR).build());
      equal(PAIR, s3.getObjectTags(GetObjectTagsArgs.builder().bucket(B).object("k").build()).get());
    });
    step("encryption", () -> {
      var config = SseConfiguration.newConfigWithSseS3Rule();
      s3.setBucketEncryption(SetBucketEncryptionArgs.builder().bucket(B).config(config).build());
      var found = s3.getBucketEncryption(GetBucketEncryptionArgs.builder().bucket(B).build());
      equal(SseAlgorithm.AES256, found.rule().sseAlgorithm());
    });
    step("lifecycle", () -> {
      var days = new Expiration((ZonedDateTime) null, 3, null);
      var rule = new LifecycleRule(Status.ENABLED, null, days, new RuleFilter(""), "r", null, null, null);
      var config = new LifecycleConfiguration(List.of(rule));
      s3.setBucketLifecycle(SetBucketLifecycleArgs.builder().bucket(B).config(config).build());
      equal(1, s3.getBucketLifecycle(GetBucketLifecycleArgs.builder().bucket(B).build()).rules().size());
    });
    step("absent settings", () -> {
      equal("", s3.getBucketPolicy(GetBucketPolicyArgs.builder().bucket(B).build()));
      equal(null, s3.getBucketReplication(GetBucketReplicationArgs.builder().bucket(B).build()));
      s3.deleteBucketNotification(DeleteBucketNotificationArgs.builder().bucket(B).build());
      s3.getBucketNotification(GetBucketNotificationArgs.builder().bucket(B).build());
    });
    step("versioning", () -> {
      var config = new VersioningConfiguration(VersioningConfiguration.Status.ENABLED, false);
      s3.setBucketVersioning(SetBucketVersioningArgs.builder().bucket(LOCKED).config(config).build());
      equal(config.status(), s3.getBucketVersioning(GetBucketVersioningArgs.builder().bucket(LOCKED).build()).status());
    });
    step("locks", () -> {
      var config = new ObjectLockConfiguration(RetentionMode.GOVERNANCE, new RetentionDurationDays(1));
      s3.setObjectLockConfiguration(SetObjectLockConfigurationArgs.builder().bucket(LOCKED).config(config).build());
      s3.getObjectLockConfiguration(GetObjectLockConfigurationArgs.builder().bucket(LOCKED).build());
      s3.deleteObjectLockConfiguration(DeleteObjectLockConfigurationArgs.builder().bucket(LOCKED).build());
      put(LOCKED, "k", 1);
      var asking = GetObjectRetentionArgs.builder().bucket(LOCKED).object("k").build();
      equal(null, s3.getObjectRetention(asking));
      var retention = new Retention(RetentionMode.GOVERNANCE, ZonedDateTime.now().plusDays(2));
      s3.setObjectRetention(SetObjectRetentionArgs.builder().bucket(LOCKED).object("k").config(retention).build());
      equal(retention.mode(), s3.getObjectRetention(asking).mode());
      s3.enableObjectLegalHold(EnableObjectLegalHoldArgs.builder().bucket(LOCKED).object("k").build());
      s3.statObject(StatObjectArgs.builder().bucket(LOCKED).object("k").build());
    });
    step("removal", () -> {
      var keys = names(ListObjectsArgs.builder()).stream().map(name -> new DeleteObject("/" + name)).toList();
      equal(false, s3.removeObjects(RemoveObjectsArgs.builder().bucket(B).objects(keys).build()).iterator().hasNext());
      s3.removeBucket(RemoveBucketArgs.builder().bucket(B).build());
    });
    System.out.println(failures.isEmpty() ? "ok" : String.join("\n", failures));
    System.exit(0);
  }

  static void step(String name, Step step) {
    try {
      step.run();
    } catch (Exception error) {
      failures.add(name + ": " + error);
    }
  }

  static void equal(Object expected, Object found) {
    if (!Objects.equals(expected, found)) throw new IllegalStateException(expected + " differs from " + found);
  }

  static ObjectWriteResponse put(String bucket, String key, int size) throws Exception {
    var put = PutObjectArgs.builder().bucket(bucket).object(key).userMetadata(PAIR);
    return s3.putObject(put.stream(new ByteArrayInputStream(new byte[size]), size, PART).build());
  }

  static StatObjectResponse stat(String key) throws Exception {
    return s3.statObject(StatObjectArgs.builder().bucket(B).object(key).build());
  }

  static List<String> names(ListObjectsArgs.Builder listing) throws Exception {
    var names = new ArrayList<String>();
    for (var result : s3.listObjects(listing.bucket(B).build())) names.add(result.get().objectName());
    return names;
  }
}
