<?xml version="1.0" encoding="UTF-8"?>
<!-- Pins the SQS emulator that scripts/services.sh fetches; nothing is built from it. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>com.github.retryproof</groupId>
  <artifactId>sqs-emulator</artifactId>
  <version>0</version>
  <packaging>pom</packaging>
  <dependencies>
    <dependency>
      <groupId>org.elasticmq</groupId>
      <artifactId>elasticmq-server_2.13</artifactId>
      <version>1.6.12</version>
    </dependency>
  </dependencies>
</project>
