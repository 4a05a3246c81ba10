<!-- Lists the dependencies of Main.java. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>fanfare.test</groupId>
  <artifactId>twilio</artifactId>
  <version>0</version>
  <dependencies>
    <dependency>
      <groupId>com.twilio.sdk</groupId>
      <artifactId>twilio</artifactId>
      <version>13.0.1</version>
    </dependency>
  </dependencies>
</project>
